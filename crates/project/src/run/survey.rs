//! Reads the state of the cluster that an operation starts from, in one round trip.

use futures_util::future::OptionFuture;
use shoal_api_types::{
    client::{Client, ClientError, DataKind, Endpoint, Filters},
    convert::options,
    wire::{DeploymentCheck, DeploymentVerdict, Info, Node, SwarmVolume},
};
use shoal_types::{object::Deployer, release::Unsupported};

use super::{context::Context, retry::retry, variables};
use crate::{
    error::{Error, Result},
    model::{
        event::{Event, Reporter as _},
        existing::{Cluster, Existing, Snapshot},
        history::{History, Record},
        places::Storage,
        stack::Stack,
        survey::Survey,
    },
};

/// Also has the facts that only the translation of Compose files needs.
pub struct FullSurvey {
    pub project: Survey,
    pub is_unattended: bool,
    pub manager: Manager,
    pub nodes: Vec<Node>,

    /// The caller is not limited to a stack. Such a token must not ask for images or volumes,
    /// because each refusal would enter the audit log.
    pub sees_cluster: bool,
    /// `None` if they have not been read.
    pub volumes: Option<Vec<SwarmVolume>>,
}

/// The manager that receives the deployment.
pub struct Manager {
    pub info: Info,
    /// The answer to an empty dry run, which lists the features of the cluster.
    pub features: DeploymentVerdict,
}

impl Survey {
    /// With `is_preview`, the project inherits the variables of its pattern even if it does not
    /// expire yet.
    pub async fn read(api: &Client, name: &str, is_preview: bool) -> Result<Self> {
        let stack = &Stack(name);
        let (existing, tasks, history, variables, all_services) = tokio::join!(
            read_existing(api, stack),
            api.tasks(&stack.filters()),
            Box::pin(History::read(api, stack)),
            variables::read_for(api, name, is_preview),
            api.services(&Filters::default(), false),
        );

        let survey = Self {
            name: name.to_owned(),
            existing: existing?,
            tasks: tasks?,
            history: history?,
            variables: Some(variables?),
            all_services: all_services?,
        };
        Ok(survey.normalized())
    }
}

impl FullSurvey {
    pub async fn read(cx: &Context, name: &str, is_preview: bool) -> Result<Self> {
        let (all, is_unattended) = (Filters::default(), cx.caller.job().is_some());
        let has_token = matches!(cx.endpoint(), Endpoint::Token(..)) || is_unattended;
        let volumes = (!has_token).then(|| cx.swarm_volumes(&all).into_future());
        let (manager, nodes, project, caller, volumes) = tokio::join!(
            Manager::read(cx),
            cx.nodes(&all),
            Box::pin(Survey::read(cx, name, is_preview)),
            cx.whoami(),
            OptionFuture::from(volumes),
        );

        if let Ok(caller) = &caller {
            cx.report(Event::Identified(caller))?;
        }
        Ok(Self {
            manager: manager?,
            nodes: nodes?,
            project: project?,
            is_unattended,
            sees_cluster: caller?.stack.is_empty(),
            volumes: volumes.and_then(std::result::Result::ok),
        })
    }
}

impl Manager {
    /// Fails unless the daemon is a manager that supports `shoal deploy`.
    pub async fn read(api: &Client) -> Result<Self> {
        let (endpoint, create) = (api.endpoint(), "create one with shoal node add USER@HOST");
        let (info, features) = tokio::join!(
            api.info(),
            api.check_deployment(&DeploymentCheck::default())
        );

        let info = info.map_err(|error| {
            let next = format!("\nshoal deploy needs a cluster. If you have none, {create}");
            match Error::from(error) {
                error if matches!(endpoint, Endpoint::Unix(_)) => error.wrap("", next),
                error => error,
            }
        })?;
        if !info.swarm.control_available {
            return Err(Error::message(format!(
                "{endpoint} is not a manager of a cluster. Select a cluster with shoal context use NAME, {create}, or run shoal swarm init"
            )));
        }

        let features = match features {
            Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => {
                return Err(Error::message(format!(
                    "{endpoint} runs Docker, which shoal deploy does not support: use shoal stack deploy, or move to Shoal with shoal migrate"
                )));
            }
            features => features?,
        };
        Ok(Self { info, features })
    }

    pub fn cluster(&self) -> Cluster {
        let swarm = &self.info.swarm;
        let spec = swarm.cluster.clone().unwrap_or_default().spec;
        let labels = spec.labels.unwrap_or_default();
        Cluster {
            can_encrypt: self.features.can_encrypt,
            has_plain_traffic: swarm.nodes > 1
                && spec.encryption_config.encrypt_traffic != Some(true),
            reads_traefik_labels: self.features.traefik_labels,
            has_volume_policy: labels.contains_key(options::VOLUMES),
        }
    }
}

impl History {
    pub async fn read(api: &Client, stack: &Stack<'_>) -> Result<Self> {
        let deployments = api.deployments(stack.0).await?;
        // The manager that answers may be newer than its leader.
        let activity = deployments
            .activity
            .ok_or_else(|| ClientError::from(Unsupported::Daemon))?;

        let records = deployments.records.into_iter().map(|record| Record {
            id: record.id,
            number: record.number,
            created_at: record.created_at,
            deployer: Deployer {
                user: record.user,
                token: record.token,
            },
            services: record.services,
        });
        Ok(Self {
            activity: activity.into(),
            records: records.collect(),
            unfinished: deployments.lease.filter(|lease| lease.is_partial),
            fork: deployments.fork.map(|status| status.rules()),
            recipe: deployments.recipe,
            follows_restore: deployments.follows_restore,
            unmigrated: deployments.unmigrated,
            follows_git: deployments.follows_git,
            has_updates: deployments.has_updates,
            max_replicas: deployments.max_replicas,
            has_holds: deployments.has_holds,
            commit: deployments.commit,
            losses: deployments.losses,
            storage: Storage {
                writers: deployments.writers,
                foreign: deployments.foreign_volumes,
                images: deployments.images,
                volumes: deployments.volumes,
                entries: deployments.data,
                ..Storage::default()
            },
        })
    }
}

/// Reads the stack's own objects, and all networks.
pub async fn read_existing(api: &Client, stack: &Stack<'_>) -> Result<Existing> {
    let own = stack.filters();
    let (networks, secrets, configs, services) = tokio::try_join!(
        api.networks(&Filters::default()),
        api.data_objects(DataKind::Secret, &own),
        api.data_objects(DataKind::Config, &own),
        api.services(&own, true),
    )?;

    Ok(Existing {
        networks,
        secrets,
        configs,
        services,
        ..Existing::default()
    })
}

pub async fn snapshot(cx: &Context, stack: &Stack<'_>) -> Result<Snapshot> {
    retry(cx, async |_| {
        let own = stack.filters();
        let (services, tasks) = tokio::try_join!(cx.services(&own, true), cx.tasks(&own))?;
        Ok(Snapshot { services, tasks })
    })
    .await
}

/// Returns the repository that `stack` follows. Docker follows none.
pub async fn followed_source(api: &Client, stack: &str) -> Result<Option<String>> {
    match api.follow_status(stack).await {
        Err(error) if matches!(error.status(), Some(400..=499 | 501 | 503)) => Ok(None),
        status => Ok(status?.git.map(|git| git.source)),
    }
}

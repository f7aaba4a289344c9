//! Creates a project's objects in the cluster, and later starts its services.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::{DataKind, Filters},
    wire::{Availability, DeploymentCheck, Node, NodeState, SecretSpec, Service},
};
use shoal_image_name::digest::Digest;
use shoal_project::{
    model::{
        stack::Stack,
        step::{Step, Submission},
    },
    ops::adopt,
    run::{lease::Lease, retry::retry},
};
use shoal_types::object::project::{Hold, Migration};

use super::{
    MigrateArgs, decode,
    host::Host,
    nodes,
    plan::Project,
    protocol::{Entry, Request, SecretSource, Survey},
    swarm::placement::NodeLabels,
    variables,
};
use crate::{
    error::{CliError, Result},
    json::text,
    node::set_label,
    output::Terminal,
    session::Session,
};

pub(super) struct Target<'a> {
    pub(super) session: &'a Session,
    pub(super) cluster: String,
    /// Identifies the Docker host in the labels of volumes and services.
    pub(super) origin: String,
    /// Its address, as the user has given it.
    source: String,
    /// The node that gets the data.
    pub(super) node: Node,
    pub(super) nodes: Vec<Node>,
    /// The node that takes the place of each Docker host, by its ID in the Swarm.
    pub(super) successors: BTreeMap<String, Node>,
    pub(super) with_registry_auth: bool,
}

impl<'a> Target<'a> {
    pub(super) async fn read(session: &'a Session, args: &MigrateArgs) -> Result<Self> {
        let api = &session.api;
        let swarm = api.info().await?.swarm;
        if !swarm.control_available {
            return Err(CliError::message(format!(
                "{} is not a manager of a cluster. Select one with shoal context use NAME, or create one with shoal node add USER@HOST",
                api.endpoint()
            )));
        }
        if !api.whoami().await?.stack.is_empty() {
            return Err(CliError::message(
                "a migration needs an administrator, not a stack's token",
            ));
        }

        let nodes = api.nodes(&Filters::default()).await?;
        let usable = nodes.iter().filter(|node| is_usable(node));
        let named = usable.filter(|node| {
            args.node
                .iter()
                .rfind(|text| !text.contains('='))
                .is_none_or(|name| node.name() == name || node.id == *name)
        });
        let node = named
            .min_by_key(|node| node.id != swarm.node_id)
            .cloned()
            .ok_or_else(|| {
                CliError::message(
                    "no such node is ready and active: pass one from shoal node ls with --node",
                )
            })?;
        Ok(Self {
            session,
            cluster: swarm.cluster.unwrap_or_default().id,
            origin: String::new(),
            source: format!("ssh://{}", args.source.trim_start_matches("ssh://")),
            successors: BTreeMap::new(),
            node,
            nodes,
            with_registry_auth: args.with_registry_auth,
        })
    }

    /// Fails if the cluster cannot take over from this host.
    pub(super) fn accept(&mut self, survey: &Survey) -> Result {
        let identity = ["/ID", "/Name"]
            .map(|field| text(&survey.info, field))
            .join(" ");
        Digest::of(identity.as_bytes()).hex()[..16].clone_into(&mut self.origin);

        if survey.info["Swarm"]["Cluster"]["ID"] == self.cluster {
            return Err(CliError::message(
                "that Docker socket belongs to this cluster: name the host that you want to leave",
            ));
        }
        let (theirs, ours) = (
            text(&survey.info, "/Architecture"),
            &self.node.description.platform.architecture,
        );
        if theirs != ours {
            return Err(CliError::message(format!(
                "the host's images and data are for {theirs:?}, but {} is {ours}: select another node with --node",
                self.node.name()
            )));
        }
        Ok(())
    }

    pub(super) fn choose_successors(&mut self, survey: &Survey, chosen: &[String]) -> Result {
        self.successors = nodes::successors(survey, &self.nodes, &self.node, chosen)?;
        self.node.clone_from(&self.successors[survey.node_id()]);
        Ok(())
    }

    pub(super) async fn label_nodes(&self, labels: &NodeLabels) -> Result {
        for ((node, key), value) in labels {
            set_label(&self.session.api, node, key, value.as_deref()).await?;
        }
        Ok(())
    }

    pub(super) async fn services(&self, stack: &str) -> Result<Vec<Service>> {
        let filters = Stack(stack).filters();
        retry(&Terminal, async |_| {
            Ok(self.session.api.services(&filters, true).await?)
        })
        .await
    }

    pub(super) fn holds(&self, service: &Service) -> bool {
        service.held.is_some()
            && matches!(&service.hold, Some(Hold::Migrating(own)) if own.origin == self.origin)
    }

    /// Creates everything that could be refused, so that no refusal comes after the stop.
    pub(super) async fn stage(&self, lease: &Lease, host: &Host, project: &mut Project) -> Result {
        let api = &self.session.api;
        for network in std::mem::take(&mut project.networks) {
            match api.create_network(&network).await {
                // Another project of this migration uses it too.
                Err(error) if error.status() == Some(409) => {}
                created => drop(created?),
            }
        }

        for spec in &mut project.configs {
            if let Some(source) = project.config_sources.get(&spec.name) {
                spec.data = decode(host.ask(&Request::ReadSecret(source.clone())).await?)?;
            }
        }

        let mut ids = Vec::new();
        for spec in &project.secret_specs {
            let source = &project.secrets[&spec.name];
            let reader = match source {
                SecretSource::Swarm { node, .. } => host.on(node),
                _ => host,
            };
            let content = reader.ask(&Request::ReadSecret(source.clone())).await;
            let content = content.map_err(|error| {
                error.wrap(format!("failed to read secret {}: ", spec.name), "")
            })?;
            let secret = SecretSpec {
                data: decode(content)?,
                ..spec.clone()
            };
            ids.push((
                DataKind::Secret,
                &spec.name,
                self.store(DataKind::Secret, &secret).await?,
            ));
        }
        for spec in &project.configs {
            ids.push((
                DataKind::Config,
                &spec.name,
                self.store(DataKind::Config, spec).await?,
            ));
        }

        let mut earlier = self.services(&project.entry.project).await?;
        earlier.retain(|service| self.holds(service));
        project.entry.variables = variables::store(self.session, project, &earlier).await?;
        // The services get no ports or routes, which would take the traffic of a Docker on the
        // same server.
        let hold = Hold::Migrating(Migration {
            origin: self.origin.clone(),
            source: self.source.clone(),
            variables: project.entry.variables.clone(),
        });
        let mut steps = Vec::new();
        for start in &mut project.entry.starts {
            start.spec = Submission::new(None, start.spec.clone()).bind(|kind, name| {
                let found = ids.iter().find(|other| other.0 == kind && other.1 == name);
                found.map(|other| other.2.clone())
            });
            let old = earlier
                .extract_if(.., |old| old.spec.name == start.spec.name)
                .next();
            steps.push(Step::hold(old.as_ref(), start.spec.clone(), hold.clone()));
        }

        steps.extend(earlier.into_iter().map(Box::new).map(Step::Remove));
        adopt::execute(lease, &steps.into(), self.with_registry_auth).await
    }

    /// Returns the ID of the secret or config. An existing one must have the same content.
    async fn store(&self, kind: DataKind, spec: &SecretSpec) -> Result<String> {
        let (api, noun, name) = (&self.session.api, kind.singular(), &spec.name);
        let similar = api
            .data_objects(kind, &Filters::default().with("name", name))
            .await?;
        let Some(old) = similar.into_iter().find(|old| old.spec.name == *name) else {
            return Ok(api.create_data_object(kind, spec).await?.id);
        };

        let mut request = DeploymentCheck::default();
        match kind {
            DataKind::Secret => request.secrets.push(spec.clone()),
            DataKind::Config => request.configs.push(spec.clone()),
        }
        let verdict = api.check_deployment(&request).await?;
        if verdict.problems.is_empty()
            && verdict.replaced_secrets.is_empty()
            && verdict.replaced_configs.is_empty()
        {
            return Ok(old.id);
        }
        Err(CliError::message(format!(
            "the cluster already has a different {noun} {name}, which is never overwritten"
        )))
    }

    /// Releases each service that is still held.
    pub(super) async fn start(&self, lease: &Lease, entry: &Entry) -> Result {
        let (services, mut steps) = (self.services(&entry.project).await?, Vec::new());
        for start in &entry.starts {
            let name = &start.spec.name;
            let old = services.iter().find(|own| own.spec.name == *name);
            let old =
                old.ok_or_else(|| CliError::message(format!("service {name} was removed")))?;
            if self.holds(old) {
                steps.push(Step::AwaitDependencies(start.after.clone()));
                steps.push(Step::release(old, start.spec.clone()));
            }
        }
        adopt::execute(lease, &steps.into(), false).await
    }
}

pub(super) fn is_usable(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
}

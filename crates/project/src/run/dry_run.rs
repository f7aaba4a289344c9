//! Asks the daemon whether it would accept a deployment, before anything is created.

use futures_util::future::OptionFuture;
use shoal_api_types::{
    client::Client,
    wire::{DeployedService, DeploymentCheck, DeploymentVerdict, NetworkCreate, docker_phrases},
};
use shoal_compose::{Loaded, Project};

use super::retry::concurrently;
use crate::{
    error::{Error, Result},
    model::{
        desired::Desired,
        existing::{Existing, Replaced},
        file_keys::blame,
        stack::{NAMESPACE, Stack},
    },
    translate::objects::field_path,
};

/// The leader's answer about the deployment's protected volumes.
#[derive(Default)]
pub struct Protection {
    pub notes: Vec<String>,
    /// The existing volumes that support snapshots.
    pub snapshot_volumes: Vec<String>,
    pub has_protected_data: bool,
}

/// The daemon's verdicts about a deployment.
#[derive(Default)]
pub struct Answers {
    verdicts: Vec<(DeploymentCheck, DeploymentVerdict)>,
    /// Docker lacks the route. The deployment itself then reports what it refuses.
    is_unsupported: bool,
}

/// Sends all `requests` at once.
pub async fn send(api: &Client, requests: Vec<DeploymentCheck>) -> Result<Answers> {
    let mut services = requests.iter().flat_map(|request| &request.services);
    let protects_volumes = services.any(|service| service.spec.protects_volumes());
    let support = OptionFuture::from(protects_volumes.then(|| require_protection(api)));
    let calls = requests.iter().map(|request| api.check_deployment(request));
    let (support, verdicts) = tokio::join!(support, concurrently(calls));
    support.transpose()?;

    let mut answers = Answers::default();
    for (request, verdict) in requests.into_iter().zip(verdicts) {
        match verdict {
            Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => {
                answers.is_unsupported = true;
                break;
            }
            // The services are too large for one request; the deployment sends them one by one.
            Err(error) if error.status() == Some(413) && !request.services.is_empty() => {}
            verdict => answers.verdicts.push((request, verdict?)),
        }
    }
    Ok(answers)
}

impl Answers {
    /// Returns the verdict about `request`, if it was one of the requests.
    pub fn about(&self, request: &DeploymentCheck) -> Option<&DeploymentVerdict> {
        let found = self.verdicts.iter().find(|(sent, _)| sent == request);
        found.map(|(_, verdict)| verdict)
    }

    pub fn problems(&self) -> impl Iterator<Item = &shoal_api_types::wire::DeploymentProblem> {
        self.verdicts
            .iter()
            .flat_map(|(_, verdict)| &verdict.problems)
    }

    /// Adds everything that the daemon would refuse to the report, and returns the secrets and configs whose content would change.
    pub fn report(&self, loaded: &mut Loaded, stack: &Stack<'_>) -> (Replaced, Protection) {
        let mut protection = Protection::default();
        let mut replaced = Replaced {
            is_unsupported: self.is_unsupported,
            ..Replaced::default()
        };

        for (_, verdict) in &self.verdicts {
            let verdict = verdict.clone();
            replaced.secrets.extend(verdict.replaced_secrets);
            replaced.reverted.extend(verdict.reverted_secrets);
            replaced.configs.extend(verdict.replaced_configs);
            protection.notes.extend(verdict.protection_notes);
            protection.has_protected_data |= verdict.has_protected_data;
            protection.snapshot_volumes.extend(verdict.snapshot_volumes);
            for mut problem in verdict.problems {
                problem.message = docker_phrases::reason(&problem.message);
                let kind = problem.kind.to_lowercase();
                let key = key(&loaded.project, stack, &kind, &problem.name);
                let (field, message) = match loaded.project.services.0.get(&key) {
                    Some(service) if kind == "services" => {
                        blame(service, &problem.field, &problem.message)
                    }
                    _ if problem.field.starts_with("Labels") => {
                        ("labels".to_owned(), problem.message)
                    }
                    _ => (String::new(), problem.message),
                };
                loaded
                    .report
                    .problem(&field_path(&kind, &key, &field), message);
            }
        }
        (replaced, protection)
    }
}

/// Describes the deployment. Each secret and config has its own request, because the size of a request is limited.
pub fn requests(
    desired: &Desired,
    existing: &Existing,
    stack: &Stack<'_>,
    prunes: bool,
) -> Vec<DeploymentCheck> {
    let secrets = desired.secrets.iter().map(|spec| DeploymentCheck {
        secrets: vec![spec.clone()],
        ..DeploymentCheck::default()
    });
    let configs = desired.configs.iter().map(|spec| DeploymentCheck {
        configs: vec![spec.clone()],
        ..DeploymentCheck::default()
    });
    let rest = services(desired, existing, stack, prunes);
    secrets.chain(configs).chain([rest]).collect()
}

/// Describes the deployment's services and networks.
pub fn services(
    desired: &Desired,
    existing: &Existing,
    stack: &Stack<'_>,
    prunes: bool,
) -> DeploymentCheck {
    let is_new = |new: &&NetworkCreate| {
        let mut old = existing.networks.iter().filter(|old| old.name == new.name);
        !old.any(|old| {
            old.labels
                .iter()
                .flatten()
                .any(|(key, value)| key == NAMESPACE && value == stack.0)
        })
    };
    let pruned = existing
        .services
        .iter()
        .filter(|old| desired.removes(&old.spec.name, prunes));
    let specs = desired.services.iter().flat_map(|service| {
        let spec = service.unresolved();
        let steps = service.pre_start.iter().enumerate();
        let jobs: Vec<_> = steps.map(|(index, step)| step.job(&spec, index)).collect();
        jobs.into_iter().chain([spec])
    });
    let services = specs.map(|spec| DeployedService {
        id: existing.service(&spec.name).map(|old| old.id.clone()),
        spec,
    });
    DeploymentCheck {
        remove: pruned.map(|old| old.id.clone()).collect(),
        networks: desired.networks.iter().filter(is_new).cloned().collect(),
        services: services.collect(),
        lifetime: desired.lifetime,
        ..DeploymentCheck::default()
    }
}

/// Returns the key in the Compose file of the object that is called `name` in the cluster.
fn key(project: &Project, stack: &Stack<'_>, kind: &str, name: &str) -> String {
    let files = match kind {
        "secrets" => Some(&project.secrets),
        "configs" => Some(&project.configs),
        _ => None,
    };
    let files = files.into_iter().flatten().map(|(key, o)| (key, &o.name));
    let networks = project.networks.iter().filter(|_| kind == "networks");
    let mut named = files.chain(networks.map(|(key, o)| (key, &o.name)));
    match named.find(|(_, given)| *given == name) {
        Some((key, _)) => key.clone(),
        None => stack.short_name(name).to_owned(),
    }
}

/// Fails if the daemon is Docker, which would store the labels of protection without any effect.
pub async fn require_protection(api: &Client) -> Result {
    match api.check_deployment(&DeploymentCheck::default()).await {
        Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => Err(Error::message(
            "the daemon does not support protected volumes, which need Shoal",
        )),
        verdict => Ok(verdict.map(drop)?),
    }
}

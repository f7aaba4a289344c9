//! Asks the daemon whether it would accept a deployment, before anything is created.

use shoal_api_types::{
    client::Client,
    wire::{DeployedService, DeploymentCheck, NetworkCreate},
};

use super::{
    compose::{Loaded, Project},
    convert::Stack,
    desired::{Desired, field_path, key_of},
    plan::{Existing, Replaced},
};
use crate::{error::Result, names::NAMESPACE, volume::support::require_protection};

/// The leader's answer about the deployment's protected volumes.
#[derive(Default)]
pub(crate) struct Protection {
    pub(crate) notes: Vec<String>,
    /// The existing volumes that support snapshots.
    pub(crate) snapshot_volumes: Vec<String>,
}

/// Adds everything that the daemon would refuse to the report, and returns the secrets and configs whose content would change.
pub(crate) async fn check(
    api: &Client,
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    requests: Vec<DeploymentCheck>,
) -> Result<(Replaced, Protection)> {
    let mut protection = Protection::default();
    let mut replaced = Replaced::default();
    for request in requests {
        if request.services.iter().any(|s| s.spec.protects_volumes()) {
            require_protection(api).await?;
        }

        let verdict = match api.check_deployment(&request).await {
            // Docker and older releases lack the route. The deployment itself then reports what they refuse.
            Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => {
                replaced.is_unsupported = true;
                break;
            }
            // The services are too large for one request; the deployment sends them one by one.
            Err(error) if error.status() == Some(413) && !request.services.is_empty() => continue,
            verdict => verdict?,
        };
        replaced.secrets.extend(verdict.replaced_secrets);
        replaced.configs.extend(verdict.replaced_configs);
        protection.notes.extend(verdict.protection_notes);
        protection.snapshot_volumes.extend(verdict.snapshot_volumes);
        for problem in verdict.problems {
            let kind = problem.kind.to_lowercase();
            let key = key(&loaded.project, stack, &kind, &problem.name);
            let path = field_path(&kind, &key, field_key(&kind, &problem.field));
            loaded.report.problem(&path, &problem.message);
        }
    }
    Ok((replaced, protection))
}

/// Describes the deployment. Each secret and config has its own request, because the size of a request is limited.
pub(crate) fn requests(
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
pub(crate) fn services(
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
        .filter(|old| prunes && !desired.has_service(&old.spec.name));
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
        None => name
            .strip_prefix(&stack.scope(""))
            .unwrap_or(name)
            .to_owned(),
    }
}

/// Returns the Compose key of an API field, or an empty string if it has none.
fn field_key(kind: &str, field: &str) -> &'static str {
    match kind {
        "services" => key_of(field),
        _ if field.starts_with("Labels") => "labels",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_services_have_their_labels_under_deploy() {
        for (kind, field, expected) in [
            ("services", "Labels", "deploy.labels"),
            ("networks", "Labels", "labels"),
            ("secrets", "Labels", "labels"),
            ("configs", "Labels.shoal.route", "labels"),
            ("networks", "Name", ""),
        ] {
            assert_eq!(field_key(kind, field), expected, "{kind} {field}");
        }
    }
}

//! `shoal deploy --rollback`: restores the services of a recorded deployment.

use shoal_api_types::{
    client::{Client, DataKind},
    wire::{Service, ServiceSpec},
};

use super::{
    history::{History, Record},
    removal,
};
use crate::{
    error::{CliError, Result},
    object,
    service::{Operation, Watch},
    stack::{
        convert::Stack, desired::DesiredService, plan, rollout::is_current, route_order,
        submit::Submitter,
    },
};

/// The changes that restore a record.
pub(super) struct Rollback<'a> {
    /// Each spec to restore, with its running service.
    services: Vec<(Option<&'a Service>, ServiceSpec)>,
    /// The services that later deployments added.
    removed: Vec<&'a Service>,
    /// The record's volumes and images that the nodes must check.
    confined: String,
    /// The description of the changes.
    pub(super) plan: Vec<String>,
}

impl<'a> Rollback<'a> {
    pub(super) async fn to(
        api: &Client,
        record: &Record,
        history: &History,
        running: &'a [Service],
    ) -> Result<Self> {
        let (mut services, mut plan) = (Vec::new(), Vec::new());
        let desired = |spec: &ServiceSpec| DesiredService {
            spec: spec.clone(),
            ..DesiredService::default()
        };
        let mut ordered: Vec<_> = record.services.iter().map(desired).collect();
        route_order::apply(&mut ordered, running);
        for DesiredService { mut spec, .. } in ordered {
            let name = spec.name.clone();
            let notes = replace_removed_files(api, &mut spec).await?;
            let old = running.iter().find(|old| old.spec.name == name);
            if let Some(old) = old {
                spec.task_template.force_update = old.spec.task_template.force_update;
                if !is_current(old, &spec, &[]) {
                    plan.push(format!("Update service {name}"));
                    let mut changes = plan::changes(old.spec.clone(), spec.clone());
                    changes.extend(restored_files(&old.spec, &spec));
                    plan.extend(changes.iter().map(|change| format!("  {change}")));
                }
            } else {
                plan.push(format!("Create service {name}"));
            }
            plan.extend(notes);
            services.push((old, spec));
        }
        let mut removed = Vec::new();
        for service in running {
            let name = &service.spec.name;
            if history.was_added_after(record, service) {
                plan.push(format!("Remove service {name}"));
                removed.push(service);
            }
        }
        Ok(Self {
            services,
            removed,
            confined: record.confined.clone(),
            plan,
        })
    }

    /// Returns the names of the services, in the order in which they are restored.
    pub(super) fn names(&self) -> Vec<&str> {
        let services = self.services.iter();
        services.map(|(_, spec)| spec.name.as_str()).collect()
    }

    pub(super) async fn apply(
        &self,
        submitter: Submitter<'_>,
        stack: &Stack<'_>,
        mut watch: Watch<'_>,
    ) -> Result {
        // They may hold ports or hosts that the restored services need.
        removal::remove(submitter.api, stack, &self.removed).await?;
        for (old, spec) in &self.services {
            if let Some(old) = old.filter(|old| is_current(old, spec, &[])) {
                watch.add_unchanged(old);
            } else {
                submitter.restore(*old, spec, &self.confined).await?;
                watch.add(&spec.name, Operation::Rollout);
            }
        }
        watch.wait_for_all().await
    }
}

/// Describes the secrets and configs that keep their name, but have other content in `restored`.
fn restored_files(current: &ServiceSpec, restored: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for kind in DataKind::ALL {
        for file in object::files(restored, kind) {
            let mut others = object::files(current, kind).iter();
            if others.any(|other| other.source() == file.source() && other.id() != file.id()) {
                let (noun, name) = (kind.singular(), file.source());
                lines.push(format!("{noun} {name}: other content"));
            }
        }
    }
    lines
}

/// The cluster keeps replaced content only for a service's previous spec. Points `spec` to the current content of each older
/// secret and config, and returns a plan line for it.
async fn replace_removed_files(api: &Client, spec: &mut ServiceSpec) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let container = spec.container_mut();
    let lists = [&mut container.secrets, &mut container.configs];
    for (kind, files) in DataKind::ALL.into_iter().zip(lists) {
        for file in files {
            match api.data_object(kind, file.id()).await {
                Err(error) if error.is_not_found() => {}
                found => {
                    found?;
                    continue;
                }
            }
            let (noun, name) = (kind.singular(), file.source().to_owned());
            let current = api.data_object(kind, &name).await.map_err(|error| {
                CliError::from(error).wrap(
                    format!("failed to find the {noun} {name} of that deployment: "),
                    "",
                )
            })?;
            notes.push(format!(
                "Keep the current content of {noun} {name}, because the old content was removed"
            ));
            match kind {
                DataKind::Secret => file.secret_id = current.id,
                DataKind::Config => file.config_id = current.id,
            }
        }
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_plan_names_a_secret_whose_content_changes() {
        let spec = |id: &str| {
            let secrets = json!([{"SecretName": "key", "SecretID": id}]);
            let spec = json!({"TaskTemplate": {"ContainerSpec": {"Secrets": secrets}}});
            serde_json::from_value::<ServiceSpec>(spec).unwrap()
        };
        let changed = restored_files(&spec("new"), &spec("old"));
        assert_eq!(changed, ["secret key: other content"]);
        assert!(restored_files(&spec("old"), &spec("old")).is_empty());
    }
}

//! Decides which services stay stopped after a restore.

use serde_json::Value;
use shoal_raft_store::State;
use shoal_types::{
    object::{
        SavedProject,
        project::{
            MIGRATION_LABEL, MIGRATION_NO_NODE, RENAME_LABEL, RENAME_NO_NODE, STOPPED_LABEL,
            STOPPED_NO_NODE,
        },
    },
    spec::{ServiceMode, ServiceSpec},
};

const ZERO: ServiceMode = ServiceMode::Replicated { replicas: 0 };

/// Returns whether the constraint is meant to match no node.
pub(super) fn is_hold(constraint: &str) -> bool {
    [STOPPED_NO_NODE, RENAME_NO_NODE, MIGRATION_NO_NODE].contains(&constraint)
}

fn is_scaled_to_zero(spec: &ServiceSpec) -> bool {
    let holds = [STOPPED_LABEL, RENAME_LABEL, MIGRATION_LABEL];
    spec.mode == ZERO && !holds.iter().any(|label| spec.labels.contains_key(*label))
}

/// Gives the replicas of the point's deployment to the services that were scaled to zero, unless
/// they still are. Users stop the writers before a risky deployment. Returns lines for the plan.
pub(super) fn resume(state: &State, project: &mut SavedProject) -> Vec<String> {
    let record = project.deployment.as_ref();
    let deployed: Vec<Value> = record
        .and_then(|record| serde_json::from_str(&record.services.0).ok())
        .unwrap_or_default();

    let mut lines = Vec::new();
    for spec in project.services.iter_mut().map(|service| &mut service.spec) {
        let current = state.service_named(&spec.name);
        if is_scaled_to_zero(spec)
            && current.is_none_or(|current| !is_scaled_to_zero(&current.spec))
            && let Some(own) = deployed.iter().find(|own| own["Name"] == spec.name)
            && let replicas @ 1.. = own["Mode"]["Replicated"]["Replicas"].as_u64().unwrap_or(1)
        {
            spec.mode = ServiceMode::Replicated { replicas };
            lines.push(format!(
                "Scale service {} to {replicas}, as deployed. It was scaled to 0 at the point",
                spec.name
            ));
        }
    }
    lines
}

/// Names what will not run among the restored `specs`, with the command that starts it.
pub(super) fn warnings<'a>(
    stack: &str,
    specs: impl Iterator<Item = &'a ServiceSpec>,
) -> Vec<String> {
    let (mut lines, mut is_stopped) = (Vec::new(), false);
    for spec in specs {
        is_stopped |= spec.labels.contains_key(STOPPED_LABEL);
        if is_scaled_to_zero(spec) {
            let name = &spec.name;
            let short = name.strip_prefix(&format!("{stack}_")).unwrap_or(name);
            lines.push(format!(
                "WARNING: service {name} has 0 replicas at the point, so it stays stopped. To start it: shoal project -p {stack} scale {short}=1"
            ));
        }
    }

    if is_stopped {
        lines.push(format!(
            "WARNING: the project was stopped at the point, so it stays stopped. To start it: shoal project start -p {stack}"
        ));
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_raft_store::Change;
    use shoal_types::{
        Timestamp,
        object::{DeploymentState, Sensitive, Service},
    };

    use super::*;
    use crate::{draft::Draft, testing};

    #[test]
    fn a_service_without_replicas_starts_or_the_plan_says_how_to_start_it() {
        for (deployed, current, label, expected, text) in [
            (3, 1, "", 3, "Scale service shop_web to 3"),
            (3, 0, "", 0, "shoal project -p shop scale web=1"),
            (0, 1, "", 0, "shoal project -p shop scale web=1"),
            (3, 1, STOPPED_LABEL, 0, "shoal project start"),
        ] {
            let mut draft = Draft::new(State::default(), Timestamp::EPOCH);
            let mode = ServiceMode::Replicated { replicas: current };
            let (id, spec) = (
                testing::service_id(1),
                Box::new(testing::service_spec("shop_web", mode)),
            );
            draft.push(Change::CreateService { id, spec }).unwrap();

            let mut saved = Service::clone(draft.state.service(&id).unwrap());
            saved.spec.mode = ZERO;
            saved.spec.labels.insert(label.to_owned(), String::new());
            let json =
                json!([{"Name": "shop_web", "Mode": {"Replicated": {"Replicas": deployed}}}]);
            let mut project = SavedProject {
                services: vec![saved],
                deployment: Some(DeploymentState {
                    services: Sensitive(json.to_string()),
                    ..DeploymentState::default()
                }),
                ..SavedProject::default()
            };

            let mut lines = resume(&draft.state, &mut project);
            lines.extend(warnings(
                "shop",
                project.services.iter().map(|own| &own.spec),
            ));
            assert_eq!(project.services[0].replicas(), Some(expected));
            assert!(lines.len() == 1 && lines[0].contains(text), "{lines:?}");
        }
    }
}

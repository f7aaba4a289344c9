//! Decides which services stay stopped after a restore.

use serde_json::Value;
use shoal_raft_store::State;
use shoal_types::{
    object::{
        SavedProject, Service,
        project::{Held, Hold, LeftData, RenamePhase},
    },
    spec::{ServiceMode, ServiceSpec},
};

use crate::ControlError;

const ZERO: ServiceMode = ServiceMode::Replicated { replicas: 0 };

fn is_scaled_to_zero(spec: &ServiceSpec) -> bool {
    spec.mode == ZERO
}

/// Decides about the services that a rename or migration held when `backup` was made. They start,
/// unless the other name of the rename runs now. Both projects would then do the same work.
pub(super) fn after_hold(
    state: &State,
    backup: &State,
    stack: &str,
    project: &mut SavedProject,
) -> Result<(), ControlError> {
    let Some(hold) = backup.hold_of(stack).filter(|own| *own != Hold::Stopped) else {
        return Ok(());
    };
    let is_incomplete = match &hold {
        Hold::Renaming(own) => {
            own.to == stack && matches!(own.phase, RenamePhase::Copying | RenamePhase::Cancelling)
        }
        Hold::Renamed { data, .. } => *data == LeftData::Incomplete,
        Hold::Migrating(_) | Hold::Stopped => true,
    };
    if is_incomplete {
        return Err(ControlError::precondition(format!(
            "at that point, a rename or migration had not finished copying the data of {stack}: select another one from shoal project -p {stack} restore --list"
        )));
    }

    let mut rivals = state.services_in_stack(hold.partner(stack).unwrap_or_default());
    let held = rivals
        .any(|own| own.replicas() > Some(0))
        .then_some(Held::Stopped);
    for service in &mut project.services {
        service.extensions.held = service.extensions.held.and(held);
    }
    Ok(())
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

/// Names what will not run among the restored `services`, with the command that starts it.
pub(super) fn warnings<'a>(
    stack: &str,
    services: impl Iterator<Item = &'a Service>,
) -> Vec<String> {
    let (mut lines, mut is_stopped) = (Vec::new(), false);
    for service in services {
        let spec = &service.spec;
        is_stopped |= service.is_held();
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
        object::{DeploymentState, Sensitive},
    };

    use super::*;
    use crate::{draft::Draft, testing};

    #[test]
    fn a_service_without_replicas_starts_or_the_plan_says_how_to_start_it() {
        for (deployed, current, held, expected, text) in [
            (3, 1, None, 3, "Scale service shop_web to 3"),
            (3, 0, None, 0, "shoal project -p shop scale web=1"),
            (0, 1, None, 0, "shoal project -p shop scale web=1"),
            (3, 1, Some(Held::Stopped), 0, "shoal project start"),
        ] {
            let mut draft = Draft::new(State::default(), Timestamp::EPOCH);
            let mode = ServiceMode::Replicated { replicas: current };
            let (id, spec) = (
                testing::service_id(1),
                Box::new(testing::service_spec("shop_web", mode)),
            );
            draft.push(Change::CreateService { id, spec }).unwrap();

            let mut saved = Service::clone(draft.state.service(&id).unwrap());
            saved.extensions.held = held;
            if held.is_none() {
                saved.spec.mode = ZERO;
            }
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
            lines.extend(warnings("shop", project.services.iter()));
            assert_eq!(project.services[0].replicas(), Some(expected));
            assert!(lines.len() == 1 && lines[0].contains(text), "{lines:?}");
        }
    }
}

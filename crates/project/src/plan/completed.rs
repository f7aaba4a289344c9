//! Keeps a deployment from repeating an unchanged command with `restart: "no"` or `on-failure`.
//!
//! Compose starts such a container again. On a server, a second run of a seed would duplicate or
//! overwrite the data that users have stored since.

use std::collections::BTreeMap;

use shoal_api_types::wire::{ServiceSpec, Task, TaskState};

use crate::{
    model::{changes, desired::Desired, existing::Existing, step::Submission},
    translate::one_shot::is_unchecked,
};

/// Returns whether the newest task of each slot has completed or still runs.
pub(crate) fn have_succeeded(mut tasks: Vec<Task>) -> bool {
    tasks.sort_by_key(|task| task.created_at);
    let mut newest = BTreeMap::new();
    for task in &tasks {
        // The tasks of a global service have no slot.
        let node = (task.slot == 0).then_some(&task.node_id);
        newest.insert((task.slot, node), task);
    }

    let is_complete = |task: &&Task| task.status.state == TaskState::Complete;
    newest.values().any(is_complete)
        && newest
            .values()
            .all(|task| is_complete(task) || task.desired_state == TaskState::Running)
}

/// Drops the default that would replace an otherwise unchanged task, and returns the plan's line
/// for each completed service. The images of `desired` must be pinned already.
pub fn keep(desired: &mut Desired, existing: &Existing) -> Vec<String> {
    let mut notes = Vec::new();
    for name in &existing.completed {
        if desired.must_complete(name) {
            continue;
        }
        let new = desired
            .services
            .iter_mut()
            .find(|new| new.spec.name == *name);
        let (Some(new), Some(old)) = (new, existing.service(name)) else {
            continue;
        };

        let mut spec = existing.bind(&Submission::new(None, new.unresolved()));
        let mut old = old.spec.clone();
        let check = old.container_mut().healthcheck.clone();
        if is_unchecked(&spec) {
            spec.container_mut().healthcheck.clone_from(&check);
        }
        let updated = ServiceSpec {
            task_template: spec.task_template,
            ..old.clone()
        };

        if changes::is_same(&old, &updated, &existing.networks) {
            new.spec.container_mut().healthcheck = check;
            notes.push(format!(
                "{name} has completed and runs again only if it changes, unlike in Compose. To run it now: shoal service update --force {name}"
            ));
        } else {
            notes.push(format!(
                "{name} has completed, and runs again because it changes"
            ));
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{
        plan::steps,
        tests::{desired, load, typed},
        translate::one_shot,
    };

    fn seed(command: &str) -> Desired {
        let text = format!(
            "services: {{seed: {{image: x, command: {command}, restart: 'no', deploy: {{labels: [shoal.compose=true]}}}}}}"
        );
        desired(&mut load(&[("compose.yaml", &text)]).1)
    }

    #[test]
    fn a_completed_seed_runs_again_only_if_it_changes() {
        let old = seed("old").services.remove(0).spec;
        let existing = Existing {
            services: typed(json!([{"Spec": old, "ServiceStatus": {"DesiredTasks": 1}}])),
            completed: ["s_seed".to_owned()].into(),
            ..Existing::default()
        };

        for (command, runs) in [("old", false), ("new", true)] {
            let mut desired = seed(command);
            one_shot::apply(&mut desired, &existing);
            let notes = keep(&mut desired, &existing);

            let lines = steps::plan(&desired, &existing, steps::Mode::Project, false).lines();
            assert_eq!(lines.concat().contains("s_seed"), runs, "{lines:?}");
            assert_eq!(is_unchecked(&desired.services[0].spec), runs);
            assert_eq!(notes[0].contains("because it changes"), runs);
        }
    }

    #[test]
    fn the_newest_task_of_each_slot_must_have_succeeded() {
        for (states, expected) in [
            (&[(1, "failed"), (1, "complete")][..], true),
            (&[(1, "complete"), (1, "shutdown")], false),
            (&[(1, "failed"), (2, "complete")], false),
            (&[], false),
        ] {
            let tasks = states
                .iter()
                .map(|(slot, state)| typed(json!({"Slot": slot, "Status": {"State": state}})));
            assert_eq!(have_succeeded(tasks.collect()), expected, "{states:?}");
        }
    }
}

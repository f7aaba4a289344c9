//! Finds tasks that must leave their node because its labels or resources changed.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::{
    Desired, TaskId,
    object::{Node, Task},
    spec::{Availability, Resources, TaskSpec},
};

use crate::schedule::Constraint;

/// The status message of rejected tasks.
pub(crate) const REJECTED: &str = "task rejected by constraint enforcer";
pub(crate) const REASON: &str = "assigned node no longer meets constraints";

/// Returns the tasks that `node` may not keep: those whose constraints it fails, and those that no
/// longer fit its resources, newest first. A task with an older spec is left to the updater, unless
/// the service's newer constraints let it stay anyway.
pub(crate) fn enforce(state: &State, node: &Node) -> Vec<TaskId> {
    if node.spec.availability != Availability::Active {
        return Vec::new();
    }
    let mut tasks: Vec<&Task> = state
        .tasks_on(node.id)
        .map(AsRef::as_ref)
        .filter(|task| task.desired.wants_run() && !task.status.state.is_terminal())
        .collect();
    tasks.sort_by_key(|task| (task.meta.created_at, task.id));
    let has = &node.description.resources;
    let (mut cpus, mut memory) = (has.nano_cpus, has.memory_bytes);
    let mut rejected = Vec::new();
    let running = tasks.iter().filter(|task| task.desired == Desired::Running);
    let running: BTreeSet<_> = running.map(|task| (task.service, &task.slot)).collect();
    let nothing = Resources::default();
    for task in &tasks {
        // A successor that waits for its predecessor to stop shares that task's reservation.
        let shares =
            task.desired == Desired::Ready && running.contains(&(task.service, &task.slot));
        let reserved = if shares {
            &nothing
        } else {
            &task.spec.reservations
        };
        let fits = reserved.nano_cpus <= cpus && reserved.memory_bytes <= memory;
        if fits && may_stay(state, node, task) {
            cpus -= reserved.nano_cpus;
            memory -= reserved.memory_bytes;
        } else {
            rejected.push(task.id);
        }
    }
    rejected
}

fn may_stay(state: &State, node: &Node, task: &Task) -> bool {
    let meets = |spec: &TaskSpec| Constraint::all_match(&spec.placement.constraints, node);
    let service = state.service(&task.service);
    meets(&task.spec) || service.is_some_and(|service| meets(&service.spec.task))
}

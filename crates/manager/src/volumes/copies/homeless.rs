//! Finds the data that no backup covers, because its volume has no home.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::Slot;

use super::split;
use crate::volumes::{
    mounts::{self, next_task},
    nodes::copy_on,
};

/// Returns the unclaimed volumes that have files and are mounted by a task. Tasks that expect
/// another volume on each node do not count.
pub(crate) fn volumes_without_home(state: &State) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for node in state
        .nodes()
        .filter(|node| !node.description.extensions.volumes.is_empty())
    {
        for task in state
            .tasks_on(node.id)
            .filter(|task| task.desired.wants_run())
        {
            names.extend(mounts::used(task).filter(|name| {
                state.volume(name).is_none()
                    && copy_on(node, name).is_some_and(|copy| !copy.has_options && !copy.is_empty)
                    && !split::is_per_node(state, task)
            }));
        }
    }
    names
}

/// Returns the volumes without a record that the services' next tasks could claim.
pub(crate) fn future_volumes(state: &State) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for service in state
        .services()
        .filter(|own| mounts::follows_homes(state, &own.spec))
    {
        let replicas = service
            .replicas()
            .filter(|_| mounts::has_slot_volumes(&service.spec.task));
        for slot in 1..=replicas.unwrap_or(1).max(1) {
            names.extend(mounts::names(&next_task(service, Slot(slot))));
        }
    }

    names.retain(|name| state.volume(name).is_none() && !mounts::has_options(state, name));
    names
}

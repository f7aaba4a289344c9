//! Finds the data that no backup covers, because its volume has no home.

use std::collections::BTreeSet;

use shoal_raft_store::State;

use super::{group::copy_on, mounts, split};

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

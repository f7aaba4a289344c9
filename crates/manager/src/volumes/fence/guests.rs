//! Keeps all tasks away from a copy that changes its role, even those that do not follow its home.
//!
//! A node can neither promote nor demote a volume that a container uses. The task of a global
//! service would otherwise block both, and keep writing to the former home.

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{ReplicaState, Task, Volume},
};

use crate::volumes::{
    copies::{outage, replication, split},
    mounts,
    nodes::{copy_on, node_name},
};

/// Returns a new home before its promotion, and the former homes that are not replicas yet.
pub(crate) fn closed_nodes(state: &State, volume: &Volume) -> Vec<NodeId> {
    if volume.extensions.replication.is_none() {
        return Vec::new();
    }

    let record = replication::current(state, volume);
    let former = record.replicas.iter().filter_map(|(id, role)| {
        let copy = copy_on(state.node(id)?, &volume.name)?;
        let is_former = copy.is_image && (record.origin..record.epoch).contains(&copy.epoch);
        (is_former && *role != ReplicaState::Retired).then_some(*id)
    });
    former
        .chain(volume.pending_promotion().and(volume.body.home))
        .collect()
}

/// Returns why the task must stop, or must not be assigned yet.
pub(crate) fn exclusion(state: &State, task: &Task) -> Option<String> {
    let is_affected = |closed: NodeId| match task.meant_node() {
        Some(own) => own == closed,
        // The scheduler may choose any node that is up.
        None => split::is_per_node(state, task) && outage::problem(state, closed).is_none(),
    };

    let mut names = mounts::names(task).chain(mounts::shared_names(task));
    names.find_map(|name| {
        let volume = state.volume(&name)?;
        let home = volume.body.home?;
        let is_excluded = closed_nodes(state, volume).into_iter().any(is_affected);
        is_excluded.then(|| outage::moving(&name, &node_name(state, home)))
    })
}

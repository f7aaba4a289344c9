//! The state of a node, and the copies that it reports.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{Node, NodeState, Volume, VolumeCopy},
    spec::Availability,
};

use super::error::VolumeError;

/// How long the target of a move may take to report the volume.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_mins(1);

pub(crate) fn copy_on(node: &Node, name: &str) -> Option<VolumeCopy> {
    node.description.extensions.volumes.get(name).copied()
}

/// Returns the copy that the volume's home reports.
pub(crate) fn home_copy(state: &State, volume: &Volume) -> Option<VolumeCopy> {
    copy_on(state.node(&volume.body.home?)?, &volume.name)
}

/// Returns whether the volume may have local data on `home`. A node's reports lag, so an unreported volume counts too.
pub(crate) fn is_local(home: &Node, volume: &Volume) -> bool {
    copy_on(home, &volume.name).is_none_or(|copy| !copy.has_options)
}

pub(crate) fn is_drained(node: &Node) -> bool {
    node.spec.availability == Availability::Drain
}

pub(crate) fn has_btrfs(node: &Node) -> bool {
    let missing = &node.description.extensions.missing_programs;
    !missing.contains("btrfs")
}

/// Returns the name that users know the node by, or its id if it was removed.
pub(crate) fn node_name(state: &State, id: NodeId) -> String {
    match state.node(&id) {
        Some(node) if !node.spec.name.is_empty() => node.spec.name.clone(),
        Some(node) => node.description.hostname.clone(),
        None => id.to_string(),
    }
}

pub(crate) fn is_ready(state: &State, node: NodeId) -> bool {
    let node = state.node(&node);
    node.is_some_and(|node| node.status.state == NodeState::Ready)
}

/// Returns whether tasks may stay on the node. A paused, silent or reconnecting node keeps its tasks.
pub(crate) fn is_usable(node: &Node) -> bool {
    node.status.state != NodeState::Down && !is_drained(node)
}

pub(crate) fn has_image(state: &State, name: &str) -> bool {
    let copy = state.volume(name).and_then(|own| home_copy(state, own));
    copy.is_some_and(|copy| copy.is_image)
}

pub fn is_lost(state: &State, node: NodeId) -> bool {
    let node = state.node(&node);
    node.is_none_or(|node| node.status.state == NodeState::Down)
}

pub(crate) fn existing_node(state: &State, id: NodeId) -> Result<&Node, VolumeError> {
    let node = state.node(&id).map(|node| &**node);
    node.ok_or(VolumeError::NoSuchNode { id })
}

pub(crate) fn manager_count(state: &State) -> usize {
    state.nodes().filter(|node| node.manager.is_some()).count()
}

//! Reads and changes the cluster's list of retirements.

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId,
    object::{Cluster, Node, NodeState, Retirement},
    spec::{Availability, NodeSpec},
};

use crate::volumes::nodes::node_name;

const KEPT: usize = 32;

pub fn retirements(state: &State) -> &[Retirement] {
    state
        .cluster()
        .map(|cluster| cluster.extensions.retirements.as_slice())
        .unwrap_or_default()
}

pub(crate) fn find(state: &State, node: NodeId) -> Option<&Retirement> {
    retirements(state).iter().find(|own| own.node == node)
}

/// Returns whether `node` is being retired. One that is still active may have been kept.
pub(crate) fn is_leaving(state: &State, node: &Node) -> bool {
    node.spec.availability != Availability::Active && find(state, node.id).is_some()
}

/// Returns the change that creates or edits the record of `node`.
pub(super) fn edited(
    state: &State,
    node: NodeId,
    edit: impl FnOnce(&mut Retirement),
) -> Option<Change> {
    let mut record = find(state, node).cloned().unwrap_or_else(|| Retirement {
        node,
        name: node_name(state, node),
        successor: None,
        is_released: false,
        is_forced: false,
        was_down: false,
    });
    edit(&mut record);
    replaced(state, node, Some(record))
}

fn replaced(state: &State, node: NodeId, record: Option<Retirement>) -> Option<Change> {
    let mut cluster = Box::new(Cluster::clone(state.cluster()?));
    let all = &mut cluster.extensions.retirements;
    all.retain(|own| own.node != node);
    all.extend(record);
    all.drain(..all.len().saturating_sub(KEPT));

    let version = cluster.meta.version;
    Some(Change::UpdateCluster { version, cluster })
}

/// Ends the retirement of a node that a user takes back into service with `spec`.
pub(crate) fn cancellation(state: &State, node: &Node, spec: &NodeSpec) -> Option<Change> {
    let record = find(state, node.id)?;
    // Before the drain, `--availability active` is an update that changes nothing.
    let is_back = (spec.availability != Availability::Drain
        && (spec.availability != node.spec.availability || *spec == node.spec))
        || (record.is_released && spec.role != node.spec.role);
    is_back.then(|| replaced(state, node.id, None)).flatten()
}

/// Removes the released nodes that have left. Their client may have had no other manager to ask.
pub(crate) fn removals(state: &State) -> Vec<Change> {
    retirements(state)
        .iter()
        .filter(|record| record.is_released)
        .filter_map(|record| state.node(&record.node))
        .filter(|node| node.manager.is_none() && node.status.state == NodeState::Down)
        .map(|node| Change::RemoveNode { id: node.id })
        .collect()
}

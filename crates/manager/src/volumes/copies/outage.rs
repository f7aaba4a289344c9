//! Explains why a task waits for a home that it cannot use.

use shoal_raft_store::State;
use shoal_types::{NodeId, TaskStatus, object::NodeState};

use super::replication::replica_nodes;
use crate::volumes::nodes::node_name;

/// Describes a node that is down or was removed.
pub(crate) fn problem(state: &State, node: NodeId) -> Option<&'static str> {
    match state.node(&node) {
        None => Some("was removed"),
        Some(node) => (node.status.state == NodeState::Down).then_some("is down"),
    }
}

/// Returns why a task waits for the volume `name`. `problem` describes the home.
pub(crate) fn wait(state: &State, name: &str, home: NodeId, problem: &str) -> String {
    let has_replica = state
        .volume(name)
        .is_some_and(|volume| replica_nodes(volume).next().is_some());
    let is_lost = self::problem(state, home).is_some();
    let has_backup = state
        .backup_record(name)
        .is_some_and(|own| own.body.last.is_some());
    let remedy = if is_lost && has_replica {
        "To continue on its replica: shoal volume failover"
    } else if is_lost && has_backup {
        "To continue with its last backup: shoal volume restore --from latest"
    } else {
        "To start without the data: shoal volume release"
    };
    let location = location(state, name, home);
    format!("{location}, which {problem}. {remedy} {name}")
}

pub(crate) fn location(state: &State, name: &str, node: NodeId) -> String {
    format!("its volume {name} is on {}", node_name(state, node))
}

/// Returns why a task waits while the volume `name` moves to the node named `target`.
pub(crate) fn moving(name: &str, target: &str) -> String {
    format!("its volume {name}{}{target}", TaskStatus::MOVING_TO)
}

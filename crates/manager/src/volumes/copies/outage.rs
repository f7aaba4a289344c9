//! Decides whether a task waits for a home that it cannot use.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{NodeId, TaskStatus, Timestamp, object::NodeState};

use super::replication::replica_nodes;
use crate::{liveness, volumes::nodes::node_name};

/// How many minutes the policy `prefer` waits for a home that announced its shutdown.
const REBOOT_MINUTES: u64 = 10;

/// Describes a node that is down or was removed.
pub(crate) fn problem(state: &State, node: NodeId) -> Option<&'static str> {
    match state.node(&node) {
        None => Some("was removed"),
        Some(node) => (node.status.state == NodeState::Down).then_some("is down"),
    }
}

/// Returns why a task waits for the volume `name`, or `None` if it starts without the data.
/// `problem` describes the home. The leader's periodic pass ends the wait for a reboot.
pub(crate) fn wait(
    state: &State,
    name: &str,
    home: NodeId,
    problem: &str,
    is_strict: bool,
    now: Timestamp,
) -> Option<String> {
    let may_return = state.node(&home).is_some_and(|node| {
        liveness::was_shut_down(&node.status)
            && now.since(node.status.since) < Duration::from_mins(REBOOT_MINUTES)
    });
    let problem = match (is_strict, may_return) {
        (true, _) => problem.to_owned(),
        (false, true) => format!("was shut down and has {REBOOT_MINUTES} minutes to return"),
        (false, false) => return None,
    };
    let has_replica = state
        .volume(name)
        .is_some_and(|volume| replica_nodes(volume).next().is_some());
    let remedy = if has_replica && self::problem(state, home).is_some() {
        "To continue on its replica: shoal volume failover"
    } else {
        "To start without the data: shoal volume release"
    };
    Some(format!(
        "{}, which {problem}. {remedy} {name}",
        location(state, name, home)
    ))
}

pub(crate) fn location(state: &State, name: &str, node: NodeId) -> String {
    format!("its volume {name} is on {}", node_name(state, node))
}

/// Returns why a task waits while the volume `name` moves to the node named `target`.
pub(crate) fn moving(name: &str, target: &str) -> String {
    format!("its volume {name}{}{target}", TaskStatus::MOVING_TO)
}

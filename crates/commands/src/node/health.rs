//! The rules for restarting nodes one at a time, in an upgrade or a reboot.

use shoal_api_types::wire::{Node, NodeRole, NodeState, Reachability};

/// Sorts workers first and the leader last, so that there is only one election.
pub(super) fn restart_order(node: &Node) -> Option<bool> {
    node.manager_status.as_ref().map(|manager| manager.leader)
}

/// Whether the node runs tasks and, if it is a manager, votes.
pub(super) fn is_healthy(node: &Node) -> bool {
    let votes = node.manager_status.as_ref();
    let votes = votes.is_some_and(|manager| manager.reachability == Reachability::Reachable);
    node.status.state == NodeState::Ready && (votes || node.spec.role != NodeRole::Manager)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    #[test]
    fn the_leader_is_restarted_last() {
        let mut nodes: Vec<Node> = typed(json!([
            {"ID": "leader", "ManagerStatus": {"Leader": true}},
            {"ID": "follower", "ManagerStatus": {"Reachability": "reachable"}},
            {"ID": "worker"},
        ]));
        nodes.sort_by_key(restart_order);
        let order: Vec<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
        assert_eq!(order, ["worker", "follower", "leader"]);
    }
}

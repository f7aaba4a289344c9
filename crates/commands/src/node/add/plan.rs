//! Decides the role of each new node. This module is pure.

use shoal_api_types::wire::{LocalNodeState, Node, SwarmInfo};

/// The number of managers that tolerates one failure.
const MANAGERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Role {
    Manager,
    Worker,
}

/// A server's relation to the swarm.
#[derive(Debug, PartialEq)]
pub(super) enum Standing<'a> {
    New,
    Member(&'a Node),
    Locked,
    OtherSwarm,
}

/// `info` is the state of the server's daemon, and `nodes` are the nodes of the swarm.
pub(super) fn standing<'a>(info: &SwarmInfo, nodes: &'a [Node]) -> Standing<'a> {
    match info.local_node_state {
        LocalNodeState::Locked => Standing::Locked,
        LocalNodeState::Active => {
            let node = nodes.iter().find(|node| node.id == info.node_id);
            node.map_or(Standing::OtherSwarm, Standing::Member)
        }
        // A new join replaces a pending or failed one.
        _ => Standing::New,
    }
}

/// Returns the roles of `count` new nodes in a swarm that has `managers` managers.
///
/// By default, nodes become managers only if that makes three: two managers are less available than one.
pub(super) fn roles(managers: usize, count: usize, role: Option<Role>) -> Vec<Role> {
    let wanted = match role {
        Some(Role::Manager) => usize::MAX,
        None if managers + count >= MANAGERS => MANAGERS,
        Some(Role::Worker) | None => 1,
    };
    let role = |index: usize| {
        if managers + index < wanted {
            Role::Manager
        } else {
            Role::Worker
        }
    };
    (0..count).map(role).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{
        Role::{Manager, Worker},
        *,
    };
    use crate::json::typed;

    #[test]
    fn a_swarm_gets_one_manager_or_three() {
        assert_eq!(roles(0, 2, None), [Manager, Worker]);
        assert_eq!(roles(0, 4, None), [Manager, Manager, Manager, Worker]);
        assert_eq!(roles(1, 1, None), [Worker]);
        assert_eq!(roles(1, 2, None), [Manager, Manager]);
        assert_eq!(roles(5, 1, None), [Worker]);
    }

    #[test]
    fn a_repeated_run_finishes_with_the_roles_of_an_uninterrupted_one() {
        for count in 1..8 {
            let all = roles(0, count, None);
            for joined in 1..count {
                let managers = all[..joined].iter().filter(|role| **role == Manager);
                assert_eq!(roles(managers.count(), count - joined, None), all[joined..]);
            }
        }
    }

    #[test]
    fn an_explicit_role_applies_to_all_except_the_first_manager() {
        assert_eq!(roles(0, 3, Some(Worker)), [Manager, Worker, Worker]);
        assert_eq!(roles(3, 2, Some(Manager)), [Manager, Manager]);
    }

    #[test]
    fn a_node_of_another_swarm_is_not_new() {
        let nodes: Vec<Node> = typed(json!([{"ID": "a"}]));
        let of = |state: &str, id: &str| {
            standing(
                &typed(json!({"LocalNodeState": state, "NodeID": id})),
                &nodes,
            )
        };
        assert_eq!(of("active", "a"), Standing::Member(&nodes[0]));
        assert_eq!(of("active", "b"), Standing::OtherSwarm);
        assert_eq!(of("locked", ""), Standing::Locked);
        assert_eq!(of("pending", ""), Standing::New);
    }
}

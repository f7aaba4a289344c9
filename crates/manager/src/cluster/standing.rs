//! Compares a node's record with its membership in the Raft group.

use shoal_raft_store::{Member, State};
use shoal_types::{NodeId, object::ManagerStatus, spec::Role};

use super::address::MemberAddress;

/// The input of [`Standing::repair`].
#[derive(Debug, Clone, Copy)]
pub struct Standing {
    /// The node exists and has the manager role.
    pub is_manager: bool,
    /// The node is a member of the Raft group, or its record says so.
    pub is_in_group: bool,
    /// The node is a voter, but its record does not say so.
    pub is_unlisted_voter: bool,
}

/// The leader's action for a node whose record and membership differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    /// Remove the node from the group. That may need its vote, so until then the leader sends it no response that makes it
    /// delete its Raft state: neither a worker certificate nor a refusal.
    Remove,
    /// Record the node as a manager. An earlier leader added it to the group and then failed.
    List,
}

impl Standing {
    pub(super) fn of(state: &State, members: &[Member], node: NodeId) -> Self {
        let record = state.node(&node);
        let listed = record.and_then(|record| record.manager.as_ref());
        let voter = voter_status(members, node);
        Self {
            is_manager: record.is_some_and(|record| record.spec.role == Role::Manager),
            is_in_group: listed.is_some() || members_of(members, node).next().is_some(),
            is_unlisted_voter: voter
                .is_some_and(|voter| listed.is_none_or(|listed| listed.raft != voter.raft)),
        }
    }

    pub fn repair(self) -> Option<Repair> {
        if self.is_manager {
            self.is_unlisted_voter.then_some(Repair::List)
        } else {
            self.is_in_group.then_some(Repair::Remove)
        }
    }
}

/// Returns the status that describes the node's voter, if it has one.
pub(super) fn voter_status(members: &[Member], node: NodeId) -> Option<ManagerStatus> {
    let (member, addr) = members_of(members, node).find(|(member, _)| member.voter)?;
    let raft = member.id;
    Some(ManagerStatus { raft, addr })
}

/// Returns the node's members, each with its `host:port`.
fn members_of(members: &[Member], node: NodeId) -> impl Iterator<Item = (&Member, String)> {
    members.iter().filter_map(move |member| {
        let address = MemberAddress::parse(&member.addr)?;
        (address.node == node).then_some((member, address.addr))
    })
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{RaftId, Timestamp, Version};

    use super::*;
    use crate::testing;

    /// Returns the repair for a node that is listed under one Raft id, and is a member (a voter or not) under the id 7.
    fn repair(role: Option<Role>, listed: Option<u64>, voter: Option<bool>) -> Option<Repair> {
        let (mut state, mut node) = (State::default(), testing::node(1));
        let address = MemberAddress::new(node.id, "10.0.0.1:2377");
        node.manager = listed.map(|raft| ManagerStatus {
            raft: RaftId(raft),
            addr: address.addr.clone(),
        });
        if let Some(role) = role {
            node.spec.role = role;
            let changes = vec![Change::CreateNode(Box::new(node))];
            let at = Timestamp::EPOCH;
            state.apply(Version(1), &Command { at, changes }).unwrap();
        }
        let member = voter.map(|voter| Member {
            id: RaftId(7),
            addr: address.to_string(),
            voter,
        });
        Standing::of(&state, member.as_slice(), address.node).repair()
    }

    #[test]
    fn voters_are_listed_and_former_managers_are_removed() {
        let (manager, worker) = (Some(Role::Manager), Some(Role::Worker));
        assert_eq!(repair(manager, Some(7), Some(true)), None);
        assert_eq!(repair(manager, None, Some(false)), None);
        assert_eq!(repair(manager, None, Some(true)), Some(Repair::List));
        assert_eq!(repair(manager, Some(6), Some(true)), Some(Repair::List));
        assert_eq!(repair(worker, None, None), None);
        assert_eq!(repair(worker, Some(7), None), Some(Repair::Remove));
        assert_eq!(repair(worker, None, Some(true)), Some(Repair::Remove));
        assert_eq!(repair(None, None, Some(false)), Some(Repair::Remove));
    }
}

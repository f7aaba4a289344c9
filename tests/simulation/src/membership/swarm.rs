//! A model of the managers: the node records, the Raft group, and the leader's responses to membership requests.
//!
//! The group has a leader whenever a majority of its voters is online. Elections and log replication are not modelled.

use std::collections::{BTreeMap, BTreeSet};

use shoal_manager::for_simulation::{Repair, Standing};
use shoal_membership::role::Outcome;
use shoal_types::spec::Role;

pub(super) type Node = u32;
pub(super) type Raft = u32;

/// A node in the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) role: Role,
    /// Whether the node appears in the list of managers that agents receive.
    pub(super) is_listed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Swarm {
    records: BTreeMap<Node, Record>,
    voters: BTreeMap<Raft, Node>,
    /// The Raft stores that are open and reachable.
    pub(super) online: BTreeSet<Raft>,
    last_id: u32,
}

impl Swarm {
    pub(super) fn new_id(&mut self) -> u32 {
        self.last_id += 1;
        self.last_id
    }

    pub(super) fn record(&self, node: Node) -> Option<Record> {
        self.records.get(&node).copied()
    }

    pub(super) fn nodes(&self) -> Vec<Node> {
        self.records.keys().copied().collect()
    }

    pub(super) fn listed_managers(&self) -> usize {
        let records = self.records.values();
        records
            .filter(|record| record.is_listed && record.role == Role::Manager)
            .count()
    }

    pub(super) fn voter(&self, node: Node) -> Option<Raft> {
        let mut voters = self.voters.iter();
        voters.find_map(|(raft, owner)| (*owner == node).then_some(*raft))
    }

    pub(super) fn has_leader(&self) -> bool {
        self.has_quorum_without(None)
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.voters.keys().all(|raft| self.online.contains(raft))
    }

    fn has_quorum_without(&self, excluded: Option<Raft>) -> bool {
        let voters = self.voters.keys().filter(|raft| Some(**raft) != excluded);
        let online = voters.clone().filter(|raft| self.online.contains(raft));
        online.count() * 2 > voters.count()
    }

    fn may_remove_voter(&self, node: Node) -> bool {
        self.has_leader() && self.has_quorum_without(self.voter(node))
    }

    /// Admits a node that presented a join token.
    pub(super) fn admit(&mut self, role: Role) -> Node {
        let node = self.new_id();
        let is_listed = false;
        self.records.insert(node, Record { role, is_listed });
        node
    }

    /// `node promote` and `node demote`.
    pub(super) fn set_role(&mut self, node: Node, role: Role) {
        if self.may_remove_voter(node)
            && let Some(record) = self.records.get_mut(&node)
        {
            record.role = role;
        }
    }

    /// `node rm`.
    pub(super) fn remove_node(&mut self, node: Node) {
        if self.has_leader() {
            self.records.remove(&node);
        }
    }

    fn is_manager(&self, node: Node) -> bool {
        self.record(node)
            .is_some_and(|record| record.role == Role::Manager)
    }

    /// Adds a voter in place of the node's earlier one, and then lists the node. The leader may fail in between.
    pub(super) fn add_voter(&mut self, node: Node, raft: Raft, leader_fails: bool) -> Outcome {
        let is_replaced = self.voter(node).is_some_and(|old| old != raft);
        if !self.is_manager(node) || is_replaced && !self.remove_voter(node) {
            return Outcome::Refused;
        }
        self.voters.insert(raft, node);
        if leader_fails {
            return Outcome::NoLeader;
        }
        self.set_listed(node, true);
        Outcome::Done
    }

    /// Removes the node from the Raft group, unless the rest would have no quorum.
    pub(super) fn remove_voter(&mut self, node: Node) -> bool {
        let may_remove = self.may_remove_voter(node);
        if may_remove {
            self.voters.retain(|_, owner| *owner != node);
            self.set_listed(node, false);
        }
        may_remove
    }

    fn set_listed(&mut self, node: Node, is_listed: bool) {
        if let Some(record) = self.records.get_mut(&node) {
            record.is_listed = is_listed;
        }
    }

    pub(super) fn repair(&self, node: Node) -> Option<Repair> {
        let is_listed = self.record(node).is_some_and(|record| record.is_listed);
        let is_voter = self.voter(node).is_some();
        let standing = Standing {
            is_manager: self.is_manager(node),
            is_in_group: is_voter || is_listed,
            is_unlisted_voter: is_voter && !is_listed,
        };
        standing.repair()
    }

    /// The leader removes demoted and removed nodes from the group, and lists the other voters.
    pub(super) fn repair_group(&mut self, lists_voters: bool) {
        let nodes: Vec<Node> = self.voters.values().copied().collect();
        for node in nodes {
            match self.repair(node) {
                Some(Repair::Remove) => {
                    self.remove_voter(node);
                }
                Some(Repair::List) if lists_voters && self.has_leader() => {
                    self.set_listed(node, true);
                }
                _ => {}
            }
        }
    }

    pub(super) fn divergence(&self) -> Option<String> {
        (!self.is_healthy()).then(|| format!("a voter is offline for good: {self:?}"))
    }
}

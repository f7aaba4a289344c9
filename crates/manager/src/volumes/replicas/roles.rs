//! Decides which nodes have replicas, and which of those may be promoted automatically.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{Node, NodeState, ReplicaState},
};

use super::{
    tracker::{Now, Tracker},
    unit::{Roles, Unit},
};
use crate::{
    schedule::takes_new_tasks,
    volumes::{
        copies::replication::has_replica,
        nodes::{copy_on, has_btrfs, is_drained, is_ready},
    },
};

/// A replica whose node has been down this long is replaced.
const REPLACE_AFTER: Duration = Duration::from_mins(10);

pub(super) fn is_abandoned(node: &Node, wall: Timestamp) -> bool {
    node.status.state == NodeState::Down && wall.since(node.status.since) >= REPLACE_AFTER
}

impl Tracker {
    pub(super) fn wanted_roles(&self, state: &State, now: Now) -> Roles {
        let unit = &self.unit;
        let roles = unit.roles.iter();
        let mut roles: Roles = roles
            .filter_map(|(node, role)| Some((*node, self.next_role(state, *node, *role, now)?)))
            .collect();

        if let Some(moving) = unit.moving {
            roles.entry(moving.to).or_insert(ReplicaState::Seeding);
        } else if self.can_spare_replicas(state) {
            unit.place(state, &mut roles, now.wall);
        }
        roles
    }

    /// Returns whether replicas may be removed. Without a sound home, one may be the last copy.
    pub(super) fn can_spare_replicas(&self, state: &State) -> bool {
        let unit = &self.unit;
        is_ready(state, unit.home)
            && !unit.is_held
            && !unit.is_promoting()
            && (self.was_removed || self.is_reported(state))
    }

    fn next_role(
        &self,
        state: &State,
        node: NodeId,
        role: ReplicaState,
        now: Now,
    ) -> Option<ReplicaState> {
        let link = self.links.get(&node);
        if role == ReplicaState::Retired {
            return link.is_none_or(|link| !link.is_dropped).then_some(role);
        }
        let needs_repair =
            role == ReplicaState::Damaged && link.is_none_or(|link| !link.is_repaired);
        if needs_repair || self.has_failed_audit(node) {
            return Some(ReplicaState::Damaged);
        }

        // A fenced home can write only as long as its lease is renewed, so the possible loss stops
        // growing with its last request.
        let last_write = if self.unit.has_lease() {
            self.lease.requested_at
        } else {
            is_ready(state, self.unit.home).then_some(now.steady)
        };
        Some(match (self.current(node), last_write) {
            (None, None) => role,
            (None, Some(_)) => role.max(ReplicaState::Behind),
            // The home may shut down without waiting for this replica.
            (Some(round), _) if self.unit.has_lease() && Some(round.at) < self.lease.flush_at => {
                role.min(ReplicaState::Behind)
            }
            (Some(_), None) => role.min(ReplicaState::Behind),
            (Some(round), Some(at)) if at.since(round.at) <= self.unit.max_loss => {
                ReplicaState::Eligible
            }
            (Some(_), Some(_)) => ReplicaState::Behind,
        })
    }
}

impl Unit {
    /// Adds a missing replica, and retires others once enough replicas are current.
    fn place(&self, state: &State, roles: &mut Roles, wall: Timestamp) {
        let is_useful = |node: &Node| {
            !is_abandoned(node, wall)
                && !is_drained(node)
                && has_btrfs(node)
                && self.suits(node)
                && !self.conflicts(node)
        };
        let mut useful = roles.clone();
        useful.retain(|node, role| {
            *role != ReplicaState::Retired && state.node(node).is_some_and(|node| is_useful(node))
        });

        if useful.len() < self.wanted {
            let candidates = state.nodes().filter(|node| {
                node.id != self.home
                    && !self.roles.contains_key(&node.id)
                    && takes_new_tasks(node)
                    && (!node.is_sick()
                        || state.node(&self.home).is_some_and(|home| home.is_sick()))
                    && is_useful(node)
            });
            let best = candidates.min_by_key(|node| {
                let images = &node.description.extensions.replicas;
                let is_new = self
                    .members
                    .iter()
                    .all(|m| !images.contains_key(&m.volume.name));
                let volumes = state.volumes();
                let load =
                    volumes.filter(|v| v.body.home == Some(node.id) || has_replica(v, node.id));
                (node.is_sick(), is_new, load.count(), node.id)
            });
            roles.extend(best.map(|node| (node.id, ReplicaState::Seeding)));
            return;
        }

        useful.retain(|_, role| *role == ReplicaState::Eligible);
        let kept: Vec<NodeId> = useful.into_keys().take(self.wanted).collect();
        if kept.len() < self.wanted {
            return;
        }
        for (node, role) in roles {
            // One more round turns the abandoned writes into a snapshot that a user can open.
            let must_return = *role == ReplicaState::Diverged
                && self.wanted > 0
                && state.node(node).is_some_and(|node| !self.conflicts(node));
            if !kept.contains(node) && !must_return {
                *role = ReplicaState::Retired;
            }
        }
    }

    /// Returns whether `node` has a volume of the same name with other data.
    fn conflicts(&self, node: &Node) -> bool {
        self.members.iter().any(|member| {
            copy_on(node, &member.volume.name).is_some_and(|copy| {
                let is_former = (member.record.origin..member.record.epoch).contains(&copy.epoch);
                let is_replaceable =
                    copy.is_empty || (is_former && (copy.is_image || copy.was_sent));
                copy.has_options || copy.epoch >= member.record.epoch || !is_replaceable
            })
        })
    }
}

//! A set of volumes that must stay on one node, with the services that link them.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{Move, MoveFailure, MovePhase, Node, Volume},
    spec::VolumePolicy,
};

use crate::volumes::{
    nodes::{copy_on, is_drained},
    users::{User, users},
};

/// Volumes with the same home that move together, because tasks mount several of them.
pub(crate) struct VolumeSet<'a> {
    pub(crate) volumes: Vec<&'a Volume>,
    pub(crate) users: Vec<User<'a>>,
}

impl<'a> VolumeSet<'a> {
    /// Extends `volumes` with the other volumes of their users that pass `may_join`.
    pub(super) fn of_all(
        state: &'a State,
        volumes: Vec<&'a Volume>,
        may_join: impl Fn(&Volume) -> bool,
    ) -> Self {
        let mut found: BTreeMap<_, _> = volumes.iter().map(|v| (v.name.as_str(), *v)).collect();
        let mut unvisited = volumes;
        let mut all_users = Vec::new();
        while let Some(next) = unvisited.pop() {
            for user in users(state, next) {
                for other in user.volumes.iter().filter_map(|name| state.volume(name)) {
                    let other: &Volume = other;
                    if other.body.home == next.body.home
                        && !found.contains_key(other.name.as_str())
                        && may_join(other)
                    {
                        found.insert(other.name.as_str(), other);
                        unvisited.push(other);
                    }
                }
                all_users.push(user);
            }
        }
        Self {
            volumes: found.into_values().collect(),
            users: all_users,
        }
    }

    /// Returns the strictest policy of the users.
    pub(crate) fn policy(&self) -> VolumePolicy {
        let policies = self.users.iter().map(|user| user.policy);
        policies.max().unwrap_or_default()
    }

    /// Returns whether a user can no longer run on `home`, for a reason that does not pass by itself.
    pub(crate) fn must_leave(&self, home: &Node) -> bool {
        let mut users = self.users.iter();
        users.any(|user| is_drained(home) || !user.request.suits(home))
    }

    /// Returns a volume whose copy on `node` holds other data, which a move must not overwrite.
    pub(crate) fn conflict_on(&self, node: &Node) -> Option<&'a Volume> {
        self.volumes.iter().copied().find(|volume| {
            let copy = copy_on(node, &volume.name);
            copy.is_some_and(|copy| {
                let is_blank = copy.is_empty && copy.epoch <= volume.body.last_epoch;
                copy.has_options || !(is_blank || volume.body.supersedes(copy.epoch))
            })
        })
    }

    pub(crate) fn last_failure(&self) -> Option<&'a MoveFailure> {
        let failures = self.volumes.iter().filter_map(|v| v.body.failure.as_ref());
        failures.max_by_key(|failure| failure.at)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let names = self.volumes.iter().map(|volume| volume.name.clone());
        names.collect()
    }

    /// Returns a queued move with an epoch that none of the volumes has used.
    pub(crate) fn new_move(&self, from: NodeId, to: NodeId, is_requested: bool) -> Move {
        let used = self.volumes.iter().map(|volume| volume.body.last_epoch);
        Move {
            epoch: used.max().unwrap_or(0) + 1,
            from,
            to,
            phase: MovePhase::Queued,
            is_requested,
        }
    }
}

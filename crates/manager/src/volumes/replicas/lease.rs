//! Decides when a home's lease is renewed, suspended, or certain to have expired.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{ReplicaState, ReplicatedVolume, Replication},
    wire::{LEASE_DURATION, LeaseAction, LeasedVolume},
};

use super::{jobs::Work, tracker::Tracker, unit::Member};
use crate::volumes::{
    copies::{outdated::is_in_doubt, replication::replica_nodes},
    nodes::is_ready,
};

/// The time that the leader waits beyond a lease, because the home's clock may be slower.
const MARGIN: Duration = Duration::from_secs(10);
/// How long a new leader defers renewals for its first round. The previous lease covers this time.
const FIRST_ROUND: Duration = Duration::from_secs(8);

impl Tracker {
    pub(super) fn note_request(
        &mut self,
        action: LeaseAction,
        volume: &LeasedVolume,
        now: Timestamp,
    ) {
        if action == LeaseAction::Renew && self.awaits_first_round(now) {
            return;
        }

        let (lease, name) = (&mut self.lease, volume.name.clone());
        match action {
            LeaseAction::Renew => {
                (lease.requested_at, lease.flush_at) = (Some(now), None);
                lease.confirmed.insert(name, volume.lease);
            }
            LeaseAction::Suspend => {
                let stored = self
                    .unit
                    .member(&name)
                    .and_then(|member| member.record.lease);
                lease.suspended.extend(stored.map(|id| (name, id)));
            }
            LeaseAction::Flush => {
                let is_repeated = lease.flushed.insert(name, volume.lease) == Some(volume.lease);
                lease.flush_at = lease.flush_at.filter(|_| is_repeated).or(Some(now));
            }
        }
    }

    /// Returns whether a renewal would make all replicas ineligible, only because this leader has
    /// not measured their lag yet. If the home failed just then, it would never be replaced.
    fn awaits_first_round(&self, now: Timestamp) -> bool {
        self.lease.requested_at.is_none()
            && now.since(self.since) < FIRST_ROUND
            && self.is_armed()
            && self.eligible_rounds().max() == Some(None)
    }

    /// Returns the time of each eligible replica's last round, if this leader has seen one.
    fn eligible_rounds(&self) -> impl Iterator<Item = Option<Timestamp>> {
        let roles = self.unit.roles.iter();
        let eligible = roles.filter(|(_, role)| **role == ReplicaState::Eligible);
        eligible.map(|(node, _)| self.current(*node).map(|round| round.at))
    }

    pub(super) fn record_lease(&self, state: &State, member: &Member, record: &mut Replication) {
        let name = &member.volume.name;
        let is_named_in =
            |ids: &BTreeMap<String, u64>| ids.get(name).copied() == member.record.lease;

        let is_needed = !record.replicas.is_empty() || self.unit.has_former_writer;
        (record.lease, record.is_armed) = if !self.unit.is_automatic || !is_needed {
            (None, false)
        } else if record.lease.is_none() || is_named_in(&self.lease.suspended) {
            // With a new ID, a delayed request cannot confirm a fence that was since removed.
            (Some(state.version().0), false)
        } else {
            (
                record.lease,
                record.is_armed || is_named_in(&self.lease.confirmed),
            )
        };
    }

    /// Returns whether every replica that could be promoted has the writes before the shutdown.
    pub(super) fn is_flushed(&self, state: &State) -> bool {
        let Some(flush_at) = self.lease.flush_at else {
            return false;
        };
        if !self.unit.has_lease() {
            // Nothing is promoted automatically, so the home need not wait for a broken replica.
            return self.unit.replicas().all(|node| {
                self.current(node).is_some_and(|round| round.at >= flush_at)
                    || !is_ready(state, node)
                    || self.jobs.error((Work::Receive, node), 3).is_some()
            });
        }

        let oldest = self.eligible_rounds().min();
        oldest.flatten().is_some_and(|at| at >= flush_at)
    }

    /// A restore or a claim changes the home at once, so the former home may still have its lease.
    pub(super) fn may_renew(&self, now: Timestamp) -> bool {
        self.lease.requested_at.is_some()
            && (!self.unit.has_former_writer || now.since(self.since) >= LEASE_DURATION + MARGIN)
    }

    pub(super) fn is_suspended(&self, volume: &LeasedVolume) -> bool {
        let member = self.unit.member(&volume.name);
        member.is_some_and(|m| !m.record.is_armed && m.record.lease != Some(volume.lease))
    }

    pub(super) fn is_armed(&self) -> bool {
        self.unit.is_automatic
            && self
                .unit
                .members
                .iter()
                .all(|member| member.record.is_armed)
    }

    /// Returns whether all leases have run out, including those of earlier leaders and epochs.
    pub(super) fn has_expired(&self, now: Timestamp) -> bool {
        now.since(self.lease.requested_at.unwrap_or(self.since)) >= LEASE_DURATION + MARGIN
    }
}

/// Returns the volumes on `home` that can have replicas. A volume stays listed when its lease
/// ends, because only that lets the node remove the fence.
pub(crate) fn replicated_volumes(
    state: &State,
    home: NodeId,
) -> BTreeMap<String, ReplicatedVolume> {
    let volumes = state.volumes().filter_map(|volume| {
        let record = volume.extensions.replication.as_ref();
        let is_image = volume
            .extensions
            .protect
            .as_ref()
            .is_some_and(|p| p.is_image());
        let (epoch, lease) = (volume.body.epoch, record.and_then(|record| record.lease));
        (volume.body.home == Some(home) && (is_image || record.is_some())).then(|| {
            let assigned = ReplicatedVolume {
                epoch,
                lease,
                is_held: is_in_doubt(state, volume),
                has_replicas: replica_nodes(volume).next().is_some(),
            };
            (volume.name.clone(), assigned)
        })
    });
    volumes.collect()
}

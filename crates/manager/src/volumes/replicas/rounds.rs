//! Schedules the rounds of replication, including those of a move.
//!
//! The replicas share the home's snapshots, but each receives at its own pace.

use std::time::Duration;

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    NodeId, Timestamp,
    object::{MovePhase, ReplicaState, SnapshotId},
    wire::ReplicaRequest,
};

use super::{
    jobs::{Answer, Call, Outcome, Work},
    roles::is_abandoned,
    tracker::{Now, Round, Tracker},
    unit::Member,
};
use crate::volumes::nodes::is_ready;

/// A replica that fails to apply this many streams in a row gets a full copy.
const REFUSALS: u32 = 3;
/// A move stops the tasks after a round that is this short, or after `SLOW_ROUNDS` longer ones.
const SHORT_ROUND: Duration = Duration::from_secs(3);
const SLOW_ROUNDS: u32 = 3;

impl Tracker {
    pub(super) fn plan_rounds(&mut self, state: &State, now: Now) {
        let targets = self.targets(state);
        self.jobs
            .cancel(|(work, node)| work == Work::Receive && !targets.contains(&node));
        for (node, link) in &mut self.links {
            link.sending = link.sending.filter(|_| targets.contains(node));
            if !is_ready(state, *node) {
                // The fetch may have been cancelled.
                link.images.clear();
            }
            link.is_repaired &= self.unit.roles.get(node) == Some(&ReplicaState::Damaged);
        }
        if targets.is_empty() {
            return;
        }
        if self.inherited.is_none() {
            self.list(self.unit.home, now.steady);
            return;
        }

        self.plan_audit(&targets, now);
        for node in targets {
            self.fetch_images(node, now.steady);
            if !self.jobs.can_start((Work::Receive, node), now.steady) {
                continue;
            }

            let unfinished = self.links.get(&node).and_then(|link| link.sending);
            let is_new = |round: &Round| self.current(node).is_none_or(|c| c.at < round.at);
            if let Some(round) = unfinished.or_else(|| self.latest.filter(is_new)) {
                self.send(state, node, round, now);
            } else if self.is_due(node, now.steady) {
                self.take(now.steady);
            }
        }

        let slot = (Work::Prune, self.unit.home);
        if self.should_prune && !self.is_final() && self.jobs.can_start(slot, now.steady) {
            self.should_prune = false;
            let calls = self.prune(state, slot.1, u64::MAX, now);
            self.jobs.new.insert(slot, calls);
        }
    }

    fn is_final(&self) -> bool {
        self.unit
            .moving
            .is_some_and(|moving| moving.phase == MovePhase::Syncing)
    }

    /// Returns the replicas that can receive a round now.
    fn targets(&self, state: &State) -> Vec<NodeId> {
        let unit = &self.unit;
        // A further round could delete the snapshot that is about to be promoted.
        let is_handed_over = self.is_final()
            && (self.handover.is_some()
                || unit.members.iter().all(|m| m.record.handover.is_some()));
        let is_paused = is_handed_over
            || self.election.is_binding()
            || unit.is_held
            || unit.is_promoting()
            || unit
                .members
                .iter()
                .any(|member| member.volume.is_being_replaced())
            || !is_ready(state, unit.home);

        let replicas = unit.replicas();
        replicas
            .filter(|node| !is_paused && is_ready(state, *node))
            .collect()
    }

    /// Returns whether `node`, which has the latest round, needs another.
    fn is_due(&self, node: NodeId, now: Timestamp) -> bool {
        let Some(latest) = self.latest else {
            return true;
        };
        let is_awaited = self.unit.moving.is_some_and(|moving| {
            moving.to == node && matches!(moving.phase, MovePhase::Copying | MovePhase::Syncing)
        });

        (is_awaited && self.handover.is_none())
            || self.lease.flush_at > Some(latest.at)
            || now.since(latest.at) >= self.unit.every
    }

    fn take(&mut self, now: Timestamp) {
        let (home, moving) = (self.unit.home, self.unit.moving);
        if !self.jobs.can_start((Work::Take, home), now) {
            return;
        }

        (self.requested.at, self.requested.moving) = (now, moving);
        let take = ReplicaRequest::Take {
            volumes: self.unit.epochs(),
            is_final: self.is_final(),
        };
        self.jobs
            .new
            .insert((Work::Take, home), vec![Call::Ask(home, take)]);
    }

    fn send(&mut self, state: &State, node: NodeId, round: Round, now: Now) {
        let link = self.links.entry(node).or_default();
        link.sending = Some(round);
        link.is_repairing =
            !link.is_repaired && self.unit.roles.get(&node) == Some(&ReplicaState::Damaged);
        // A full copy does not help against a full disk, so it is not repeated at every failure.
        let is_full = link.is_repairing
            || (link.refusals >= REFUSALS && (link.refusals + 1).is_power_of_two());

        let relay = |member: &Member| {
            let (epoch, sequence) = (member.record.epoch, round.sequence);
            let send = ReplicaRequest::Send {
                name: member.name(),
                epoch,
                sequence,
            };
            let receive = ReplicaRequest::Receive {
                name: member.name(),
                epoch,
                sequence,
                origin: member.record.origin,
                first_epoch: member.volume.body.first_epoch,
                is_full,
            };
            Call::Relay([(self.unit.home, send), (node, receive)])
        };
        let mut calls: Vec<Call> = self.unit.members.iter().map(relay).collect();

        // The replica keeps its previous round until it has the new one for all volumes.
        if !self.is_final() {
            calls.extend(self.prune(state, node, round.sequence, now));
        }
        self.jobs.new.insert((Work::Receive, node), calls);
    }

    /// Returns the calls that delete the snapshots on `node` which no replica needs as a base.
    /// A replica keeps the others' bases too, so that it can continue incrementally as the home.
    fn prune(&self, state: &State, node: NodeId, newest: u64, now: Now) -> Vec<Call> {
        let is_expected = |id: &NodeId| state.node(id).is_some_and(|n| !is_abandoned(n, now.wall));
        let others = self
            .unit
            .replicas()
            .filter(|other| *other != node && is_expected(other));
        let bases: Vec<Option<Round>> = others.map(|other| self.current(other)).collect();
        let inherited = self
            .inherited
            .as_ref()
            .filter(|_| bases.iter().any(Option::is_none));

        let sending = self.links.values().map(|link| link.sending);
        let rounds = bases
            .into_iter()
            .chain(sending)
            .chain([self.latest])
            .flatten();
        let audited = self.audit.as_ref().map(|audit| audit.sequence);
        let sequences: Vec<u64> = rounds.map(|round| round.sequence).chain(audited).collect();

        let members = self.unit.members.iter().enumerate();
        let calls = members.map(|(index, member)| {
            let mut keep: Vec<SnapshotId> = sequences.iter().map(|s| member.snapshot(*s)).collect();
            keep.extend(
                inherited
                    .and_then(|lists| lists.get(index))
                    .into_iter()
                    .flatten(),
            );
            keep.retain(|snapshot| *snapshot <= member.snapshot(newest));

            let (name, epoch) = (member.name(), member.record.epoch);
            Call::Ask(node, ReplicaRequest::Prune { name, epoch, keep })
        });
        calls.collect()
    }

    pub(super) fn finish_round(&mut self, node: NodeId, outcome: Outcome, now: Timestamp) {
        let link = self.links.entry(node).or_default();
        self.should_prune = true;
        let answers = match outcome {
            Ok(answers) => answers,
            // The same round is repeated, so that incomplete rounds do not pile up on the replica.
            Err(fault) if fault.node == node => {
                link.refusals += u32::from(fault.is_reported);
                return;
            }
            // The home may have lost the snapshot.
            Err(_) => {
                (link.sending, self.latest) = (None, None);
                return;
            }
        };

        let Some(round) = link.sending.take() else {
            return;
        };
        (link.current, link.refusals) = (Some(round), 0);
        link.is_repaired |= link.is_repairing;
        link.sent_bytes.resize(self.unit.members.len(), 0);
        for (total, bytes) in link
            .sent_bytes
            .iter_mut()
            .zip(answers.iter().filter_map(Answer::number))
        {
            *total += bytes;
        }

        let is_for_move =
            round.moving == self.unit.moving && round.moving.is_some_and(|m| m.to == node);
        if is_for_move && self.handover.is_none() {
            self.slow_rounds += 1;
            if self.is_final()
                || now.since(round.at) <= SHORT_ROUND
                || self.slow_rounds >= SLOW_ROUNDS
            {
                self.handover = Some(round);
            }
        }
    }

    /// Returns the change that ends a move whose rounds keep failing.
    pub(super) fn failed_move(&self, state: &State) -> Option<Change> {
        let (home, moving) = (self.unit.home, self.unit.moving?);
        // The tasks are stopped during the final round, so it is not worth a full copy.
        let attempts = if self.is_final() { 2 } else { REFUSALS + 1 };
        let slots = [
            (Work::Promote, home),
            (Work::List, home),
            (Work::Take, home),
            (Work::Drop, moving.to),
            (Work::Receive, moving.to),
        ];
        let held = self
            .unit
            .is_held
            .then(|| "another node may have newer data".to_owned());
        let error = held.or_else(|| {
            slots
                .into_iter()
                .find_map(|slot| self.jobs.error(slot, attempts))
        })?;

        let volumes = state
            .volumes()
            .filter(|volume| volume.body.moving == Some(moving));
        Some(Change::Volume(VolumeChange::AbortMove {
            names: volumes.map(|volume| volume.name.clone()).collect(),
            moving,
            error: Some(error),
        }))
    }

    /// Gives the replica the tasks' images, so that a failover does not depend on a registry.
    fn fetch_images(&mut self, node: NodeId, now: Timestamp) {
        let link = self.links.entry(node).or_default();
        if link.images != self.unit.images && self.jobs.can_start((Work::Fetch, node), now) {
            link.images.clone_from(&self.unit.images);
            let calls = link
                .images
                .iter()
                .map(|image| Call::Fetch(node, image.clone()));
            self.jobs.new.insert((Work::Fetch, node), calls.collect());
        }
    }

    /// Removes retired replicas, and at the end of replication the home's snapshots.
    pub(super) fn plan_removals(&mut self, state: &State, now: Timestamp) {
        let unit = &self.unit;
        let retired = unit.roles.iter().filter(|(node, role)| {
            **role == ReplicaState::Retired
                && is_ready(state, **node)
                && self.links.get(*node).is_none_or(|link| !link.is_dropped)
        });
        let mut nodes: Vec<NodeId> = retired.map(|(node, _)| *node).collect();
        nodes.retain(|_| self.can_spare_replicas(state));

        // A home without the volume is asked first, because its answer tells a removal from a loss.
        if unit.wanted == 0
            && (unit.replicas().next().is_none() || !self.is_reported(state))
            && is_ready(state, unit.home)
            && !unit.is_held
            && !unit.is_promoting()
            && unit.moving.is_none()
            && !self.is_dropped
        {
            nodes.push(unit.home);
        }

        self.jobs
            .cancel(|(work, node)| work == Work::Drop && !nodes.contains(&node));
        for node in nodes {
            self.ask_each((Work::Drop, node), now, |member| {
                let (name, epoch) = (member.name(), member.record.epoch);
                Some(ReplicaRequest::Drop {
                    name,
                    epoch,
                    origin: member.record.origin,
                })
            });
        }
    }
}

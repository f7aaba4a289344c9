//! The leader's state machine for all replicated volumes. It performs no IO and reads no clock.

use std::{collections::BTreeMap, mem};

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, Timestamp, Version,
    object::{Replication, SnapshotId},
    wire::{LeaseAction, LeaseRequest, LeasedVolume},
};

use super::{
    jobs::{Answer, Call, Outcome, Slot, Work},
    request::{FailoverError, FailoverPlan, FailoverRequest},
    tracker::{Now, ReplicaProgress, Round, Tracker},
    unit::{Member, Unit},
};
use crate::volumes::{copies::replication, nodes::is_ready};

#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) proposals: Vec<Proposal>,
    /// The jobs to start, with their IDs.
    pub(crate) jobs: Vec<(u64, Vec<Call>)>,
}

/// One command. It has no changes if it only answers a user's request.
#[derive(Debug, Default)]
pub(crate) struct Proposal {
    pub(crate) changes: Vec<Change>,
    pub(crate) failover: Option<Result<FailoverPlan, FailoverError>>,
    /// The ID of the request that `failover` answers once the changes are committed.
    pub(crate) request: Option<u64>,
}

/// Lives for one term of leadership.
#[derive(Default)]
pub(crate) struct Replicator {
    version: Option<Version>,
    trackers: Vec<Tracker>,
    /// The record versions that proposals depend on. Even after a timeout, such a proposal may be
    /// committed until the version changes, so no lease is granted before then.
    undecided: BTreeMap<String, Version>,
    last_id: u64,
}

impl Replicator {
    /// Must precede the other calls whenever the state has changed.
    pub(crate) fn observe(&mut self, state: &State, now: Timestamp) {
        if self.version.replace(state.version()) == Some(state.version()) {
            return;
        }
        self.undecided.retain(|name, version| {
            state
                .volume(name)
                .is_some_and(|volume| volume.meta.version == *version)
        });

        let earlier = mem::take(&mut self.trackers).into_iter();
        let mut earlier: BTreeMap<_, _> = earlier.map(|t| (t.unit.epochs(), t)).collect();
        for unit in Unit::all(state) {
            self.trackers.push(match earlier.remove(&unit.epochs()) {
                Some(mut tracker) => {
                    tracker.update(unit);
                    tracker
                }
                None => Tracker::new(unit, now),
            });
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.trackers.is_empty()
    }

    pub(crate) fn decide(&mut self, state: &State, now: Now) -> Plan {
        let mut plan = Plan::default();
        for tracker in &mut self.trackers {
            let is_undecided = is_undecided(&self.undecided, &tracker.unit);
            let proposal = tracker.decide(state, now, is_undecided);

            for change in &proposal.changes {
                if let Change::UpdateNamed { version, object } = change {
                    self.undecided.insert(object.name().to_owned(), *version);
                }
            }
            if !proposal.changes.is_empty() || proposal.request.is_some() {
                plan.proposals.push(proposal);
            }

            for (slot, calls) in mem::take(&mut tracker.jobs.new) {
                self.last_id += 1;
                tracker.jobs.running.insert(slot, self.last_id);
                plan.jobs.push((self.last_id, calls));
            }
        }
        plan
    }

    /// Returns the IDs of the jobs and requests in progress. The caller cancels all others.
    pub(crate) fn pending(&self) -> impl Iterator<Item = u64> {
        self.trackers.iter().flat_map(|tracker| {
            let request = tracker.election.request.as_ref().map(|(id, _)| *id);
            tracker.jobs.running.values().copied().chain(request)
        })
    }

    pub(crate) fn finish(&mut self, id: u64, outcome: Outcome, now: Timestamp) {
        for tracker in &mut self.trackers {
            if let Some(slot) = tracker.jobs.finish(id, &outcome, now) {
                tracker.finish(slot, outcome, now);
                return;
            }
        }
    }

    /// Records a home's request. Call [`Self::grant`] after the next plan is committed.
    pub(crate) fn request_lease(&mut self, node: NodeId, request: &LeaseRequest, now: Timestamp) {
        for tracker in self.trackers.iter_mut().filter(|t| t.unit.home == node) {
            for volume in &request.volumes {
                if is_current(&tracker.unit, volume) {
                    tracker.note_request(request.action, volume, now);
                }
            }
        }
    }

    /// Returns the volumes for which a request succeeds. The caller must have confirmed its
    /// leadership with a quorum since the request arrived.
    pub(crate) fn grant(
        &self,
        state: &State,
        node: NodeId,
        request: &LeaseRequest,
        now: Now,
    ) -> Vec<String> {
        // A replica's ineligibility and a suspension must be committed before the home proceeds.
        let settled = self.trackers.iter().filter(|tracker| {
            tracker.unit.home == node
                && !tracker.unit.is_in_doubt(state)
                && !is_undecided(&self.undecided, &tracker.unit)
                && tracker.record_changes(state, now, false).is_empty()
        });

        let mut granted = Vec::new();
        for tracker in settled {
            let volumes = request.volumes.iter().filter(|volume| {
                is_current(&tracker.unit, volume)
                    && match request.action {
                        LeaseAction::Renew => tracker.may_renew(now.steady),
                        LeaseAction::Suspend => tracker.is_suspended(volume),
                        LeaseAction::Flush => tracker.is_flushed(state),
                    }
            });
            granted.extend(volumes.map(|volume| volume.name.clone()));
        }
        granted
    }

    /// Accepts a user's request, and returns the ID under which a later plan answers it.
    pub(crate) fn request_failover(
        &mut self,
        request: FailoverRequest,
    ) -> Result<u64, FailoverError> {
        let mut trackers = self.trackers.iter_mut();
        let Some(tracker) = trackers.find(|t| t.unit.member(&request.name).is_some()) else {
            return Err(FailoverError::NoReplica(request.name));
        };
        if tracker.election.request.is_some() {
            return Err(FailoverError::Busy);
        }

        self.last_id += 1;
        tracker.forget_survey();
        tracker.election.request = Some((self.last_id, request));
        Ok(self.last_id)
    }

    /// Returns the measurements of all replicas, by volume.
    pub(crate) fn progress(&self, now: Timestamp) -> BTreeMap<String, Vec<ReplicaProgress>> {
        let volumes = self.trackers.iter().flat_map(|tracker| {
            let members = tracker.unit.members.iter().enumerate();
            members.map(move |(index, member)| (member.name(), tracker.progress(index, now)))
        });
        volumes.collect()
    }
}

impl Tracker {
    fn decide(&mut self, state: &State, now: Now, is_undecided: bool) -> Proposal {
        self.jobs.cancel(|(_, node)| !is_ready(state, node));
        // An undecided failover names a snapshot that a further round would delete.
        if !is_undecided || self.election.is_binding() {
            self.plan_rounds(state, now);
            self.plan_removals(state, now.steady);
        }

        let mut proposal = Proposal::default();
        if let Some(verdict) = self.plan_failover(state, now) {
            let request = self.election.request.take();
            proposal.request = request.as_ref().map(|(id, _)| *id);
            proposal.failover = Some(verdict.map(|(plan, changes)| {
                if request.is_none_or(|(_, request)| !request.is_dry_run) {
                    proposal.changes = changes;
                }
                plan
            }));
            self.forget_survey();
            return proposal;
        }

        proposal.changes = self.record_changes(state, now, is_undecided);
        proposal.changes.extend(self.failed_move(state));
        self.plan_promotion(state, now.steady);
        proposal
    }

    fn finish(&mut self, (work, node): Slot, outcome: Outcome, now: Timestamp) {
        let lists = |answers: Vec<Answer>| -> Vec<Vec<SnapshotId>> {
            answers.into_iter().map(Answer::into_snapshots).collect()
        };
        let is_home = node == self.unit.home;

        match (work, outcome) {
            (Work::Receive, outcome) => self.finish_round(node, outcome, now),
            (Work::Verify, outcome) => self.finish_verification(node, outcome),
            (Work::List, Ok(answers)) if is_home => self.inherited = Some(lists(answers)),
            (Work::List, Ok(answers)) => {
                self.election.snapshots.insert(node, lists(answers));
            }
            (Work::Take, Ok(answers)) => {
                let sequence = answers.first().and_then(Answer::number);
                self.latest = sequence.map(|sequence| Round {
                    sequence,
                    ..self.requested
                });
            }
            (Work::Promote, Ok(_)) => self.is_promoted = true,
            (Work::Drop, Ok(answers)) if is_home => {
                self.is_dropped = true;
                self.was_removed = answers.len() == self.unit.members.len();
            }
            (Work::Drop, Ok(_)) => self.links.entry(node).or_default().is_dropped = true,
            (Work::Fetch, Err(_)) => self.links.entry(node).or_default().images.clear(),
            _ => {}
        }
    }

    /// Returns the changes that store the results so far. With `is_forced`, it also returns them
    /// if they only raise the records' versions.
    fn record_changes(&self, state: &State, now: Now, is_forced: bool) -> Vec<Change> {
        let unit = &self.unit;
        if unit.is_in_doubt(state) {
            return Vec::new();
        }

        let roles = self.wanted_roles(state, now);
        let has_ended = self.is_dropped && roles.is_empty() && unit.moving.is_none();
        // Until the home's report arrives, the volume would look as if a user had removed it.
        let is_promoted =
            self.is_promoted && unit.promoting().all(|member| member.is_reported(state));

        let wanted = |member: &Member| {
            let mut record = Replication {
                replicas: roles.clone(),
                promotion: member.record.promotion.filter(|_| !is_promoted),
                ..member.record.clone()
            };
            if let (Some(round), Some(moving)) = (self.handover, unit.moving) {
                record.handover = Some((moving, member.snapshot(round.sequence)));
            }
            self.record_lease(state, member, &mut record);
            self.record_audit(&mut record);
            Some(record).filter(|_| !has_ended)
        };

        let records = unit
            .members
            .iter()
            .map(|member| (&member.volume, wanted(member)));
        records
            .filter(|(volume, new)| {
                is_forced || volume.extensions.replication.as_deref() != new.as_ref()
            })
            .map(|(volume, new)| replication::store(volume.clone(), new))
            .collect()
    }
}

fn is_undecided(undecided: &BTreeMap<String, Version>, unit: &Unit) -> bool {
    unit.members
        .iter()
        .any(|member| undecided.contains_key(&member.volume.name))
}

fn is_current(unit: &Unit, volume: &LeasedVolume) -> bool {
    unit.member(&volume.name)
        .is_some_and(|member| member.record.epoch == volume.epoch)
}

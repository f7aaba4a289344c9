//! The leader's measurements and jobs for one unit. A new leader or epoch starts without them.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{Change, State};
use shoal_types::{
    NodeId, Timestamp,
    object::{Move, ReplicaState, Replication, SnapshotId},
    wire::{ImageFetch, ReplicaRequest},
};

use super::{
    audit::Audit,
    failover::Election,
    jobs::{Answer, Call, Jobs, Outcome, Slot, Work},
    lease::Lease,
    record,
    unit::{Member, Unit},
};
use crate::volumes::group::copy_on;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    /// The monotonic time, for leases and lags.
    pub(crate) steady: Timestamp,
    /// The time for stored values.
    pub(crate) wall: Timestamp,
}

/// The measurements of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub node: NodeId,
    /// The age of the newest complete round; `None` if this leader has seen none.
    pub lag: Option<Duration>,
    /// The bytes that this leader has relayed in the volume's epoch.
    pub sent_bytes: u64,
    pub error: Option<String>,
}

/// The snapshots of all volumes at one instant.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Round {
    pub(super) sequence: u64,
    /// When the leader requested the snapshots. They contain all earlier writes.
    pub(super) at: Timestamp,
    pub(super) moving: Option<Move>,
}

/// The progress of one replica.
#[derive(Default)]
pub(super) struct Link {
    /// The newest round that the replica has flushed.
    pub(super) current: Option<Round>,
    pub(super) sending: Option<Round>,
    /// The number of consecutive streams that the replica could not apply.
    pub(super) refusals: u32,
    /// The round in progress, or the last one, replaces damaged data.
    pub(super) is_repairing: bool,
    pub(super) is_repaired: bool,
    pub(super) is_dropped: bool,
    pub(super) images: Vec<ImageFetch>,
    /// By member.
    pub(super) sent_bytes: Vec<u64>,
}

pub(super) struct Tracker {
    pub(super) unit: Unit,
    pub(super) since: Timestamp,
    pub(super) jobs: Jobs,
    pub(super) links: BTreeMap<NodeId, Link>,
    pub(super) lease: Lease,
    pub(super) election: Election,
    pub(super) audit: Option<Audit>,
    /// The snapshots that the home had at the start, by member. Replicas may need them as bases.
    pub(super) inherited: Option<Vec<Vec<SnapshotId>>>,
    /// The round whose snapshots were last requested, without its sequence.
    pub(super) requested: Round,
    pub(super) latest: Option<Round>,
    /// The round that completes the current phase of a move, and the number of earlier ones.
    pub(super) handover: Option<Round>,
    pub(super) slow_rounds: u32,
    pub(super) should_prune: bool,
    pub(super) is_promoted: bool,
    /// The home has answered `Drop` with each epoch, so a user has removed the volumes.
    pub(super) was_removed: bool,
    /// Replication has ended, and the home has deleted its snapshots.
    pub(super) is_dropped: bool,
}

impl Tracker {
    pub(super) fn new(unit: Unit, now: Timestamp) -> Self {
        Self {
            unit,
            since: now,
            jobs: Jobs::default(),
            links: BTreeMap::new(),
            lease: Lease::default(),
            election: Election::default(),
            audit: None,
            inherited: None,
            requested: Round::default(),
            latest: None,
            handover: None,
            slow_rounds: 0,
            should_prune: false,
            is_promoted: false,
            was_removed: false,
            is_dropped: false,
        }
    }

    /// Continues with a newer view of the same volumes and epochs.
    pub(super) fn update(&mut self, unit: Unit) {
        if unit.moving != self.unit.moving {
            (self.handover, self.slow_rounds) = (None, 0);
            self.jobs.retry_now();
        }
        self.was_removed &= unit.wanted == 0;
        self.is_dropped &= unit.wanted == 0;
        // A move can give a node a new replica in the same change that ends its deleted one.
        self.links.retain(|node, link| {
            let role = unit.roles.get(node);
            role.is_some_and(|role| !link.is_dropped || *role == ReplicaState::Retired)
        });
        self.unit = unit;
    }

    /// Sends one request for each volume, unless that job is running or has just failed.
    pub(super) fn ask_each(
        &mut self,
        slot: Slot,
        now: Timestamp,
        request: impl Fn(&Member) -> Option<ReplicaRequest>,
    ) {
        if self.jobs.can_start(slot, now) {
            let requests = self.unit.members.iter().filter_map(request);
            let calls = requests.map(|request| Call::Ask(slot.1, request));
            self.jobs.new.insert(slot, calls.collect());
        }
    }

    pub(super) fn list(&mut self, node: NodeId, now: Timestamp) {
        let list = |member: &Member| {
            Some(ReplicaRequest::List {
                name: member.name(),
            })
        };
        self.ask_each((Work::List, node), now, list);
    }

    pub(super) fn finish(&mut self, (work, node): Slot, outcome: Outcome, now: Timestamp) {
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

    /// Returns whether the home has reported all volumes with their current epochs.
    pub(super) fn is_reported(&self, state: &State) -> bool {
        state.node(&self.unit.home).is_some_and(|home| {
            self.unit.members.iter().all(|member| {
                copy_on(home, &member.volume.name).is_some_and(|c| c.epoch == member.record.epoch)
            })
        })
    }

    /// Returns the changes that store the results so far. With `is_forced`, it also returns them
    /// if they only raise the records' versions.
    pub(super) fn record_changes(&self, state: &State, now: Now, is_forced: bool) -> Vec<Change> {
        let unit = &self.unit;
        if unit.is_in_doubt(state) {
            return Vec::new();
        }

        let roles = self.wanted_roles(state, now);
        let has_ended = self.is_dropped && roles.is_empty() && unit.moving.is_none();
        // Until the home's report arrives, the volume would look as if a user had removed it.
        let is_promoted = self.is_promoted && self.is_reported(state);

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
            .map(|(volume, new)| record::store(volume.clone(), new))
            .collect()
    }

    /// Returns the measurements for the member at `index`. A failed promotion names the home.
    pub(super) fn progress(&self, index: usize, now: Timestamp) -> Vec<ReplicaProgress> {
        let home = self.unit.home;
        let progress = |node: NodeId| {
            let link = self.links.get(&node);
            let slots = [
                (Work::List, home),
                (Work::Take, home),
                (Work::Receive, node),
                (Work::Prune, home),
                (Work::Fetch, node),
            ];
            ReplicaProgress {
                node,
                lag: self.current(node).map(|round| now.since(round.at)),
                sent_bytes: link
                    .and_then(|link| link.sent_bytes.get(index).copied())
                    .unwrap_or(0),
                error: slots.into_iter().find_map(|slot| self.jobs.error(slot, 1)),
            }
        };

        let failed = self.jobs.error((Work::Promote, home), 3);
        let failed = failed
            .or_else(|| self.election.blocker.clone())
            .map(|error| ReplicaProgress {
                error: Some(error),
                ..progress(home)
            });
        self.unit.replicas().map(progress).chain(failed).collect()
    }

    /// Returns the newest round that `node` has flushed.
    pub(super) fn current(&self, node: NodeId) -> Option<Round> {
        self.links.get(&node)?.current
    }
}

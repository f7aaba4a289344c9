//! The leader's measurements and jobs for one unit. A new leader or epoch starts without them.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Timestamp,
    object::{Move, ReplicaState, SnapshotId},
    wire::{ImageFetch, ReplicaRequest},
};

use super::{
    jobs::{Call, Jobs, Outcome, Slot, Work},
    request::FailoverRequest,
    unit::{Member, Unit},
};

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

#[derive(Default)]
pub(super) struct Lease {
    /// When the last request for a renewal arrived.
    pub(super) requested_at: Option<Timestamp>,
    /// When the home began to wait for its last round before a shutdown.
    pub(super) flush_at: Option<Timestamp>,
    /// By volume, the lease that the home enforces, and the one that it wants to give up.
    pub(super) confirmed: BTreeMap<String, u64>,
    pub(super) suspended: BTreeMap<String, u64>,
    /// By volume, the ID in the last request for a flush. Without a lease, no renewal ends a flush.
    pub(super) flushed: BTreeMap<String, u64>,
}

/// The search for a new home.
#[derive(Default)]
pub(super) struct Election {
    /// A user's request, with its ID.
    pub(super) request: Option<(u64, FailoverRequest)>,
    /// The complete snapshots of each replica that has answered, by member.
    pub(super) snapshots: BTreeMap<NodeId, Vec<Vec<SnapshotId>>>,
    /// Why the chosen replica cannot be promoted yet.
    pub(super) blocker: Option<String>,
}

impl Election {
    /// Returns whether a snapshot is being chosen, which no round may delete.
    pub(super) fn is_binding(&self) -> bool {
        self.request
            .as_ref()
            .is_some_and(|(_, request)| !request.is_dry_run)
    }
}

pub(super) struct Audit {
    pub(super) sequence: u64,
    pub(super) began: Timestamp,
    /// Each node's digests or damage; `None` until it has answered.
    pub(super) results: BTreeMap<NodeId, Option<Outcome>>,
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

    /// Returns whether the home has reported all volumes with their current epochs.
    pub(super) fn is_reported(&self, state: &State) -> bool {
        self.unit
            .members
            .iter()
            .all(|member| member.is_reported(state))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::simulation::replicated_state;

    #[test]
    fn a_deleted_replica_returns_without_its_old_round() {
        let (state, replica) = replicated_state();
        let unit = || Unit::all(&state).remove(0);
        let mut tracker = Tracker::new(unit(), Timestamp::EPOCH);
        let link = tracker.links.entry(replica).or_default();
        (link.current, link.is_dropped) = (Some(Round::default()), true);

        tracker.update(unit());
        assert!(tracker.current(replica).is_none());
    }
}

//! The work that the leader asks of nodes, and its retries.

use std::{collections::BTreeMap, time::Duration};

use serde::Deserialize;
use shoal_types::{
    NodeId, Timestamp,
    object::SnapshotId,
    wire::{ImageFetch, ReplicaRequest},
};

/// The delay after a failed job. It doubles with each further failure.
const RETRY: Duration = Duration::from_millis(500);
const MAX_RETRY: Duration = Duration::from_secs(30);

/// One step of a job. A job ends at its first failure.
#[derive(Debug, Clone)]
pub(crate) enum Call {
    Ask(NodeId, ReplicaRequest),
    /// Relays the frames between a sender and a receiver.
    Relay([(NodeId, ReplicaRequest); 2]),
    Fetch(NodeId, ImageFetch),
}

/// The value that a call returns. The answer of a relay is its number of bytes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub(crate) enum Answer {
    Number(u64),
    Snapshots(Vec<SnapshotId>),
    Digest(String),
}

impl Answer {
    pub(super) fn number(&self) -> Option<u64> {
        let Self::Number(number) = self else {
            return None;
        };
        Some(*number)
    }

    pub(super) fn into_snapshots(self) -> Vec<SnapshotId> {
        let Self::Snapshots(snapshots) = self else {
            return Vec::new();
        };
        snapshots
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Fault {
    pub(crate) node: NodeId,
    pub(crate) message: String,
    /// The node has answered with this error, so the connection is not the cause.
    pub(crate) is_reported: bool,
}

pub(crate) type Outcome = Result<Vec<Answer>, Fault>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Promote,
    List,
    Take,
    Receive,
    Prune,
    Drop,
    Verify,
    Fetch,
}

/// A unit runs at most one job of each kind on each node.
pub(super) type Slot = (Work, NodeId);

struct Failures {
    count: u32,
    retry_at: Timestamp,
    message: String,
}

#[derive(Default)]
pub(super) struct Jobs {
    /// The ID of each running job.
    pub(super) running: BTreeMap<Slot, u64>,
    /// The jobs of the current decision, which have no ID yet.
    pub(super) new: BTreeMap<Slot, Vec<Call>>,
    failures: BTreeMap<Slot, Failures>,
}

impl Jobs {
    pub(super) fn is_running(&self, slot: Slot) -> bool {
        self.running.contains_key(&slot) || self.new.contains_key(&slot)
    }

    pub(super) fn can_start(&self, slot: Slot, now: Timestamp) -> bool {
        !self.is_running(slot) && self.failures.get(&slot).is_none_or(|f| f.retry_at <= now)
    }

    /// Cancels the jobs that `is_obsolete` selects, and forgets their failures.
    pub(super) fn cancel(&mut self, is_obsolete: impl Fn(Slot) -> bool) {
        self.running.retain(|slot, _| !is_obsolete(*slot));
        self.new.retain(|slot, _| !is_obsolete(*slot));
        self.failures.retain(|slot, _| !is_obsolete(*slot));
    }

    pub(super) fn retry_now(&mut self) {
        self.failures.clear();
    }

    /// Records the end of a job, and returns its slot unless it was cancelled.
    pub(super) fn finish(&mut self, id: u64, outcome: &Outcome, now: Timestamp) -> Option<Slot> {
        let (&slot, _) = self.running.iter().find(|(_, running)| **running == id)?;
        self.running.remove(&slot);

        let earlier = self.failures.remove(&slot).map_or(0, |f| f.count);
        if let Err(fault) = outcome {
            let failures = Failures {
                count: earlier.saturating_add(1),
                retry_at: now.after(shoal_backoff::delay(RETRY, MAX_RETRY, earlier)),
                message: fault.message.clone(),
            };
            self.failures.insert(slot, failures);
        }
        Some(slot)
    }

    /// Returns the last error if the job has failed at least `times` times in a row.
    pub(super) fn error(&self, slot: Slot, times: u32) -> Option<String> {
        let failures = self.failures.get(&slot).filter(|f| f.count >= times)?;
        Some(failures.message.clone())
    }
}

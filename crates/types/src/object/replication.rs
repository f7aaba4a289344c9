//! The record of a volume's replicas, and of the lease that permits an automatic failover.
//!
//! It changes when a replica's role does. The individual rounds are not stored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Move;
use crate::{NodeId, Timestamp};

/// A replication snapshot. The volumes of a group have equal sequences for the same instant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SnapshotId {
    pub epoch: u64,
    /// The home's time in milliseconds since 1970, or one more than the previous sequence.
    pub sequence: u64,
}

/// The replicas of a [`Volume`](super::Volume).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replication {
    /// The volume's epoch that this record describes. A claim or a restore makes it outdated.
    pub epoch: u64,
    /// The same for the cluster's epoch, which a restore of the managers raises.
    pub cluster_epoch: u64,
    /// The epoch of the claim. Unlike the volume's first epoch, a failover does not raise it.
    pub origin: u64,
    pub replicas: BTreeMap<NodeId, ReplicaState>,
    /// Identifies the leader's request to fence the tasks; `None` if failover is manual.
    pub lease: Option<u64>,
    /// The home has confirmed that its tasks lose their network when this lease expires.
    pub is_armed: bool,
    /// The snapshot that a new home must clone before any task starts.
    pub promotion: Option<SnapshotId>,
    /// The phase of a move whose rounds are complete, and the snapshot that its target has.
    pub handover: Option<(Move, SnapshotId)>,
    /// When the replicas were last compared with the home, or replication began.
    pub verified_at: Timestamp,
    /// Why the home's own image failed the last verification.
    pub damage: Option<String>,
    pub last_failover: Option<FailoverRecord>,
}

/// The role of a node that has a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaState {
    /// It is within `max-loss` of the home, so it may be promoted automatically.
    Eligible,
    /// It has a complete snapshot, which only a user may promote.
    Behind,
    /// It failed a verification, so it needs a full copy.
    Damaged,
    /// It has not completed a round yet.
    Seeding,
    /// It was the home before a failover, and has not saved its abandoned writes as a snapshot.
    Diverged,
    /// It is no longer needed, and is removed when its node is ready.
    Retired,
}

/// A change of the home that may have lost writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailoverRecord {
    pub from: NodeId,
    pub to: NodeId,
    pub at: Timestamp,
    /// Writes after this time are only on the former home.
    pub data_at: Timestamp,
    pub is_automatic: bool,
}

/// A replicated volume in the assignments of its home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedVolume {
    pub epoch: u64,
    /// The value of [`Replication::lease`].
    pub lease: Option<u64>,
    /// Another node may have newer data, so no task may start and no fence may be removed.
    #[serde(default)]
    pub is_held: bool,
    /// A shutdown of the home waits for a last round.
    #[serde(default)]
    pub has_replicas: bool,
}

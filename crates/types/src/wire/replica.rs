//! The requests that replicate protected volumes, and the lease that fences their tasks.
//!
//! A node answers a request with [`VolumeFrame`](super::VolumeFrame)s. An answer with a value is
//! one `Data` frame of JSON. Every request can be repeated. A node refuses a request whose epoch
//! is lower than that of its copy, because it comes from a deposed leader.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::object::SnapshotId;

/// How long a lease lasts, from the moment at which the agent sent its request.
pub const LEASE_DURATION: Duration = Duration::from_secs(20);
/// The interval between an agent's lease requests.
pub const LEASE_INTERVAL: Duration = Duration::from_secs(2);

/// The leader's request about a replicated volume. `epoch` is the committed epoch of its home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRequest {
    /// The home takes a snapshot of all volumes at one instant, and answers with their common
    /// sequence. If no volume has changed, it answers with the previous sequence.
    Take {
        /// The name and epoch of each volume of the group.
        volumes: Vec<(String, u64)>,
        /// Fails if a volume is in use, and marks the volumes as sent, for the end of a move.
        is_final: bool,
    },
    /// The home sends a snapshot to a node that runs `Receive`. The leader relays their frames.
    Send {
        name: String,
        epoch: u64,
        sequence: u64,
    },
    /// Succeeds when the node has flushed the snapshot. A former home first becomes a replica,
    /// and saves the writes that it has not sent as a diverged snapshot.
    Receive {
        name: String,
        epoch: u64,
        sequence: u64,
        /// The epoch of the claim. Copies with a lower epoch hold other data.
        origin: u64,
        /// A writable copy with a lower epoch predates a failover, and is saved as diverged.
        first_epoch: u64,
        /// Uses none of the replica's data, and replaces the snapshot if the replica has it.
        is_full: bool,
    },
    /// Deletes the replication snapshots that are not in `keep` and older than its newest one.
    /// A node never deletes its own newest snapshot.
    Prune {
        name: String,
        epoch: u64,
        keep: Vec<SnapshotId>,
    },
    /// Answers with the node's complete, flushed replication snapshots, in ascending order.
    List { name: String },
    /// Turns a replica's snapshot into the node's volume with `epoch`.
    Promote {
        name: String,
        epoch: u64,
        /// A writable copy with a lower epoch predates a failover, and is saved as diverged.
        first_epoch: u64,
        snapshot: SnapshotId,
    },
    /// Deletes all replication snapshots. A replica also deletes its image, unless that has
    /// diverged snapshots or those of a user. A writable copy keeps its data.
    Drop {
        name: String,
        epoch: u64,
        /// The epoch of the claim. A replica with a lower epoch is saved as diverged.
        origin: u64,
    },
    /// Scrubs the image, and answers with the snapshot's digest as a string. Until then, it sends
    /// `null` to show progress, and later rounds may run and prune the snapshot.
    Verify { name: String, snapshot: SnapshotId },
}

/// A replica as its node's description reports it. It does not change with each round.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaCopy {
    /// The epoch of the newest replication snapshot, or 0 if there is none.
    pub epoch: u64,
    /// The names of the snapshots with writes that a failover has abandoned.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub diverged: Vec<String>,
    /// The name of the snapshot that holds an earlier, unusable image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged: Option<String>,
}

/// A home's request about the leases of its volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequest {
    /// Identifies the request in its answer.
    pub serial: u64,
    pub action: LeaseAction,
    pub volumes: Vec<LeasedVolume>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseAction {
    /// Every task on the volumes is fenced, and new tasks are fenced before they start.
    Renew,
    /// The daemon stops while its tasks keep running. A grant lets it remove their fences.
    Suspend,
    /// The machine shuts down, and has closed the fences. It is granted after a further round.
    Flush,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeasedVolume {
    pub name: String,
    pub epoch: u64,
    /// The lease's ID in the node's assignments. For a volume without a lease, it identifies the
    /// shutdown that asks for a last round.
    pub lease: u64,
}

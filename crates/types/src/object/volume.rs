//! The cluster's record of a local volume: the node that has its data, and the move in progress.
//!
//! An epoch identifies one copy of the data. Every claim and every attempt to move takes a new epoch, and a node stores
//! the epoch with its copy. The first epoch of a claim is the time in milliseconds, so that a copy from another cluster or
//! an earlier claim is never mistaken for a copy of this one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::{NodeId, Slot, Timestamp};

/// The body of a [`Volume`](super::Volume).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeState {
    /// The node that has the current data; `None` after a release.
    pub home: Option<NodeId>,
    /// The epoch of the current data.
    pub epoch: u64,
    /// The epoch of the claim. Copies with a lower epoch hold other data, and are never overwritten or deleted.
    pub first_epoch: u64,
    /// The highest epoch that was used, including failed moves.
    pub last_epoch: u64,
    /// A task has run on the volume or it has moved, so it must never be created again.
    pub has_data: bool,
    /// The home had a volume of this name at the time of the claim, so it must never be created either.
    pub was_found: bool,
    /// When the volume got its home.
    pub since: Timestamp,
    /// The names of the services that have mounted the volume, each with the slot that did so last.
    pub users: BTreeMap<String, Slot>,
    pub moving: Option<Move>,
    /// The last failed move. It is cleared when the volume gets a new home, or a user requests a move.
    pub failure: Option<MoveFailure>,
}

impl VolumeState {
    /// Returns the state after a claim or a release.
    pub fn new(
        home: Option<NodeId>,
        epoch: u64,
        users: BTreeMap<String, Slot>,
        since: Timestamp,
    ) -> Self {
        Self {
            home,
            epoch,
            first_epoch: epoch,
            last_epoch: epoch,
            has_data: false,
            was_found: false,
            since,
            users,
            moving: None,
            failure: None,
        }
    }

    /// Returns whether the current data descends from the copy with `epoch`, or the copy is the result of a failed move.
    /// Only such a copy may be overwritten or deleted.
    pub fn supersedes(&self, epoch: u64) -> bool {
        let is_arriving = self.moving.as_ref().is_some_and(|m| m.epoch == epoch);
        (self.first_epoch..=self.last_epoch).contains(&epoch) && epoch != self.epoch && !is_arriving
    }

    /// Returns whether the home must have the volume, so that an empty one cannot take its place.
    pub fn must_exist(&self) -> bool {
        self.has_data || self.was_found
    }

    /// Returns the home's action if its copy lacks the current epoch.
    pub fn first_use(&self) -> FirstUse {
        match (self.has_data, self.was_found) {
            (true, _) => FirstUse::Refuse,
            (false, true) => FirstUse::Adopt,
            (false, false) => FirstUse::Create,
        }
    }

    /// Returns whether a move needs the volume to be unused.
    pub fn is_frozen(&self) -> bool {
        let phase = self.moving.as_ref().map(|moving| moving.phase);
        phase >= Some(MovePhase::Stopping)
    }

    /// Returns whether a task with `claim` may use the volume on `node`.
    pub fn admits(&self, node: NodeId, claim: &VolumeClaim) -> bool {
        self.home == Some(node) && self.epoch == claim.epoch && !self.is_frozen()
    }
}

/// A move in progress. Volumes that one task uses move together, and have equal values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Move {
    /// The epoch of the target's copy.
    pub epoch: u64,
    pub from: NodeId,
    pub to: NodeId,
    pub phase: MovePhase,
    /// A user requested the move. Other moves are cancelled when their cause is gone.
    pub is_requested: bool,
}

/// The phases of a move, in order. The source is the home in all of them.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, IntoStaticStr,
)]
#[strum(serialize_all = "kebab-case")]
pub enum MovePhase {
    /// The source or the target is busy with another move.
    Queued,
    /// The data is copied while the tasks run.
    Copying,
    /// The tasks are stopped.
    Stopping,
    /// The remaining differences are copied, and the target installs its copy.
    Syncing,
}

impl MovePhase {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Why the last move failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveFailure {
    pub to: NodeId,
    pub at: Timestamp,
    /// The number of consecutive failures.
    pub attempts: u32,
    pub message: String,
}

/// A task's right to use a volume on its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeClaim {
    /// The name, with templates expanded.
    pub name: String,
    pub epoch: u64,
    pub first_use: FirstUse,
}

/// A node's action if it has no volume with the expected name and epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FirstUse {
    /// Fail, because the volume has been used before.
    Refuse,
    /// Give the epoch to the existing volume, and fail if there is none.
    Adopt,
    /// Give the epoch to the existing volume or to a new one.
    Create,
}

/// A named volume as its node reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeCopy {
    /// 0 if the volume was never claimed.
    pub epoch: u64,
    /// The volume has mount options, so its data is not in the node's data root and cannot be claimed.
    pub has_options: bool,
    /// The volume has no files. Nodes of release 0.3.0 never set this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_empty: bool,
    /// A task has mounted this copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_task_data: bool,
    /// The node has sent this copy in the final pass of a move, and no container has used it since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_sent: bool,
    /// The data is in an image file instead of a directory.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_image: bool,
    /// A slot's volume has only paths of the project, without a changed shipped file or a
    /// database. A task may then start on it before its predecessor stops.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_overlap: bool,
    /// A slot's volume has files only in [caches](crate::anonymous::is_cache), or none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_only_caches: bool,
    /// Identifies the driver options. Nodes of release 0.4.0 never set this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub options_digest: Option<u32>,
}

impl VolumeCopy {
    /// Returns whether a task loses nothing if it starts without this copy of its anonymous volumes.
    pub fn is_expendable(&self) -> bool {
        self.is_empty || self.has_only_caches
    }

    /// Returns the value of [`Self::options_digest`].
    pub fn digest_of(options: &BTreeMap<String, String>) -> Option<u32> {
        use sha2::{Digest as _, Sha256};

        let mut hasher = Sha256::new();
        for (key, value) in options {
            hasher.update(format!("{key}\0{value}\0"));
        }
        let start = hasher.finalize().first_chunk().copied();
        start
            .filter(|_| !options.is_empty())
            .map(u32::from_be_bytes)
    }
}

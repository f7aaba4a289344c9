//! The requests that make a node run restic.
//!
//! The node answers with [`VolumeFrame`](super::VolumeFrame)s. Each `Data` frame is an [`Event`] in
//! JSON. The last event is [`Event::Finished`], and `Done` or `Failed` follows it.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::{ClusterId, TaskId, Timestamp, object::Sensitive};

mod target;

pub use target::{Location, Target};

/// A list has only this many of the newest backups, so that it fits into one frame.
pub const LIST_LIMIT: usize = 3000;

/// A restic repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub target: Target,
    /// The path below the target's address, such as `volumes/shop_data`.
    pub path: String,
    pub password: Sensitive,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// Up to 128 letters, digits and `-_.`. The job of a run survives a lost stream, and an equal
    /// request attaches to it. If this is empty, the job ends with its stream.
    pub run: String,
    pub action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Creates the marker file of a directory, or returns the host keys of an SFTP server.
    Prepare { target: Target },
    /// Creates the repository unless it exists, and ensures that both passwords open it.
    Init {
        repository: Repository,
        second_password: Option<Sensitive>,
    },
    /// Tests that the node can read and write an existing repository.
    Probe { repository: Repository },
    /// Backs up the state of the volumes at one instant. Each volume has its own result.
    Backup {
        cluster: ClusterId,
        volumes: Vec<Source>,
    },
    /// Returns the backups, oldest first. Writes nothing to the target.
    List { repository: Repository },
    /// Removes the backups with these IDs, if they exist.
    Forget {
        repository: Repository,
        ids: Vec<String>,
    },
    /// Deletes the data that no backup uses.
    Prune { repository: Repository },
    /// Checks the repository's structure, and reads one part of its data. Parts start at 1.
    Check {
        repository: Repository,
        part: u8,
        parts: u8,
    },
    /// Restores and flushes a staged copy of a volume. Writes nothing to the target.
    Stage {
        from: Restore,
        /// The epoch that the copy gets when it is installed.
        epoch: u64,
        /// The copy is a btrfs image instead of a directory.
        is_image: bool,
    },
    /// Restores the backups into temporary directories. Writes nothing to the target.
    Verify {
        volumes: Vec<Restore>,
        /// One of the node's tasks. A copy of its container must become healthy on the restored
        /// data, without a network.
        start: Option<TaskId>,
    },
    /// Like `Backup`, for the data that a [capture](super::capture) has taken at `time`. Deletes
    /// the snapshots, whatever the result.
    Upload {
        cluster: ClusterId,
        volumes: Vec<Source>,
        snapshot: String,
        time: Timestamp,
    },
    /// Removes the marker file of a directory without backups. Only the leader's node gets this.
    Withdraw { target: Target },
}

/// A volume to back up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    pub volume: String,
    /// The epoch that the node's copy must have.
    pub epoch: u64,
    /// The volume was claimed while in use, so its copy gets the epoch only with the next task.
    pub is_adopted: bool,
    pub repository: Repository,
}

/// A backup to restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// The volume that gets the data.
    pub volume: String,
    pub repository: Repository,
    pub id: String,
}

/// A restic snapshot that Shoal has created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// 64 hexadecimal digits.
    pub id: String,
    /// The instant of the data, by the clock of its node.
    pub time: Timestamp,
    pub cluster: ClusterId,
    pub epoch: u64,
    pub run: String,
    /// The number of regular files.
    pub files: u64,
    /// The total length of those files.
    pub bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Event {
    /// Sent every second, even if nothing has changed.
    Progress(Progress),
    Finished(Result<Outcome, Failure>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub phase: Phase,
    /// Empty if the phase does not concern one volume.
    pub volume: String,
    pub bytes: u64,
    /// 0 if it is unknown.
    pub total_bytes: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Phase {
    /// The node is busy with another job.
    #[default]
    Queued,
    Copying,
    Uploading,
    Restoring,
    Starting,
    #[serde(other)]
    Running,
}

impl Phase {
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The result of an action. The fields of other actions are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    /// `Prepare`: the value for [`Target::host_keys`].
    pub host_keys: Vec<String>,
    /// `List`: the repository's backups.
    pub backups: Vec<Backup>,
    /// `Backup`: the result for each volume.
    pub volumes: BTreeMap<String, Result<Backup, Failure>>,
    /// `Backup`: how long the containers were paused.
    pub pause: Duration,
    /// `Verify`: the container has passed a health check. Without one, it has only kept running.
    pub is_healthy: bool,
}

/// A failed action. The message is one line without credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub kind: FailureKind,
    pub message: String,
}

impl Failure {
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { kind, message }
    }

    pub fn other(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Other, message)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// restic or ssh is not installed, or is too old.
    Program,
    Unreachable,
    /// The target rejects the credentials or the operation, or has another host key.
    Denied,
    /// The target answers, but does not have the repository or the backup.
    Missing,
    WrongKey,
    /// Another process has locked the repository. A later attempt may succeed.
    Locked,
    /// The target or the node has no space.
    Full,
    Damaged,
    #[serde(other)]
    Other,
}

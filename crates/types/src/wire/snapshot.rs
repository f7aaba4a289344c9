//! The leader's requests about a volume's snapshots, and about replacing its data.
//!
//! The node answers with [`SnapshotEvent`]s as JSON in `Data` frames, and then with `Done` or
//! `Failed`. It completes a request even if the stream is lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Timestamp, object::FirstUse};

/// The maximum length of a snapshot's name.
const NAME_LIMIT: usize = 64;

/// A request to one node. Every request except `Create` and `Remove` may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotRequest {
    /// Takes a snapshot of all `volumes` at one instant. Each must have the given epoch.
    Create {
        volumes: BTreeMap<String, u64>,
        snapshot: String,
    },
    /// Reports the snapshots that the node has, oldest first, even if it is not the home.
    List {
        volume: String,
    },
    Remove {
        volume: String,
        snapshot: String,
    },
    /// Prepares the data of `epoch` for `volume`, from a snapshot of the volume `source`.
    Stage {
        volume: String,
        epoch: u64,
        is_image: bool,
        source: String,
        snapshot: String,
    },
    /// Makes the staged data current, and keeps the previous data as a snapshot.
    Install {
        volume: String,
        epoch: u64,
        /// These are added to the labels that the volume already has.
        labels: BTreeMap<String, String>,
    },
    /// Deletes the staged data of a restore or a conversion.
    Unstage {
        volume: String,
        epoch: u64,
    },
    /// Copies the directory of `from_epoch` into an image. The final pass needs the volume to be
    /// unused, and installs the image with `epoch`.
    Convert {
        volume: String,
        from_epoch: u64,
        first_use: FirstUse,
        epoch: u64,
        is_final: bool,
    },
}

/// One side of a [`SnapshotRequest::Stage`] whose snapshot is on another node. It may be repeated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotTransfer {
    Send {
        volume: String,
        snapshot: String,
    },
    Stage {
        volume: String,
        epoch: u64,
        is_image: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotEvent {
    /// Sent every few seconds, so that the leader keeps the stream open.
    Working,
    /// A snapshot that was listed or created.
    Snapshot(VolumeSnapshot),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    pub volume: String,
    pub name: String,
    pub created: Timestamp,
}

/// The reason for a snapshot, which the start of its name shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotKind {
    Manual,
    /// Taken before a migration. It expires.
    Migration,
    /// A part of the restore point before a deployment. Only the newest are kept.
    Deployment,
    /// The data that a restore replaced.
    Restore,
    /// The writes that a failover abandoned.
    Diverged,
    /// An unusable image that a new replica replaced.
    Damaged,
}

impl SnapshotKind {
    pub fn of(name: &str) -> Self {
        // Release 0.4.0 let users choose this prefix, and their snapshots must never expire.
        let time = name.strip_prefix(Self::Deployment.prefix());
        let shape = time.map(|time| time.replace(|c: char| c.is_ascii_digit(), "0"));
        if shape.as_deref() == Some("00000000-000000.000") {
            return Self::Deployment;
        }

        [
            Self::Migration,
            Self::Restore,
            Self::Diverged,
            Self::Damaged,
        ]
        .into_iter()
        .find(|kind| name.starts_with(kind.prefix()))
        .unwrap_or(Self::Manual)
    }

    pub fn prefix(self) -> &'static str {
        match self {
            Self::Manual => "",
            Self::Migration => "before-migration-",
            Self::Deployment => "before-deploy-",
            Self::Restore => "before-restore-",
            Self::Diverged => "diverged-",
            Self::Damaged => "damaged-",
        }
    }
}

/// Checks that `name` is safe as a file name. The error is a message for the user.
pub fn check_snapshot_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    if name.len() <= NAME_LIMIT
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
    {
        return Ok(());
    }

    let shown: String = name.chars().take(NAME_LIMIT).collect();
    Err(format!(
        "invalid snapshot name {shown:?}: use at most {NAME_LIMIT} letters, digits, \"_\", \".\" \
         and \"-\", and start with a letter or digit"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generated_name_belongs_to_a_deployment() {
        let generated = SnapshotKind::of("before-deploy-20270105-140000.123");
        assert_eq!(generated, SnapshotKind::Deployment);
        for name in ["before-deploy-2", "before-deploy-20270105", "backup-1"] {
            assert_eq!(SnapshotKind::of(name), SnapshotKind::Manual);
        }
    }

    #[test]
    fn a_snapshot_name_cannot_be_a_path() {
        for name in ["", "..", ".hidden", "a/b", "-r", "a\n", &"a".repeat(65)] {
            assert!(check_snapshot_name(name).is_err(), "{name:?}");
        }
        assert_eq!(check_snapshot_name("v1.2_before-import"), Ok(()));
    }
}

//! The frames with which the leader's own node writes and reads a backup of the cluster, or of
//! a project's objects. Both ends are in one process, so the format may change.
//!
//! The leader sends one [`Request`]. [`Part`]s follow: the files in the direction of the data, and
//! then the node's result.

use serde::{Deserialize, Serialize};

use super::backup::Repository;
use crate::{ClusterId, Timestamp};

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Backs up the files that follow, and the images with these references.
    Save {
        repository: Repository,
        cluster: ClusterId,
        epoch: u64,
        run: String,
        time: Timestamp,
        images: Vec<String>,
        layout: Layout,
    },
    /// Sends the files of the backup `id`.
    Read { repository: Repository, id: String },
    /// Stores the images of the backup `id`, and tags those with these references.
    LoadImages {
        repository: Repository,
        id: String,
        images: Vec<String>,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Part {
    File(String, crate::object::File),
    /// All files have been sent.
    End,
    Saved {
        id: String,
        bytes: u64,
        /// The references of the images that the node could not get.
        missing: Vec<String>,
    },
    Failed(String),
}

/// The place of the images' blobs in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Layout {
    /// No longer requested. The variant keeps the encoding of the next one.
    SingleArchive,
    /// In files beside the archive, which restic reads only once.
    SeparateBlobs,
}

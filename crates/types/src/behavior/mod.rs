//! What a service is seen to do: the ports that it serves, its pages, and where it keeps its data.
//!
//! Nodes observe it when the leader asks, and the leader compares it with what it remembers. These
//! types are sent and stored as JSON, so they can gain fields.

mod image;
mod page;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, SystemTime},
};

use serde::{Deserialize, Serialize};

pub use self::{
    image::ImageTraits,
    page::{Endpoint, Reply, Status, Visit},
};
use crate::{NodeId, TaskId};

/// With `false`, the service is not observed.
pub const LABEL: &str = "shoal.checks";

/// Linux chooses ports from here on for programs that ask for any, so they are not facts.
pub const FIRST_EPHEMERAL_PORT: u16 = 32768;

/// Part of a rehearsal's verdict if the old version does not work after the update.
pub const ROLLBACK_FAILURES: [&str; 2] = [
    "the old version does not work on the new data",
    "the old version fails its check on the new data",
];

/// The leader's question about one task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Probe {
    /// By URL, or by a name such as `port 8080`.
    pub endpoints: BTreeMap<String, Endpoint>,
    /// The remembered [`MountUse::files`], by source.
    pub files: BTreeMap<String, BTreeSet<String>>,
    /// If this is set, the node acts instead of observing. An older node ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub abort: Option<Abort>,
}

/// What a node does to one task when a deployment is cancelled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Abort {
    /// Interrupts all of its processes, and kills them unless they end.
    Stop,
    /// If the task is a PostgreSQL server, ends the sessions of these clients.
    EndSessions {
        clients: BTreeSet<std::net::IpAddr>,
        /// Also ends the sessions whose client has closed its connection.
        ends_orphans: bool,
    },
}

/// What one task does.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Behavior {
    /// Otherwise only [`MountUse::initializer`] has been observed.
    pub is_running: bool,
    /// The fixed TCP ports that other containers can reach.
    pub ports: BTreeSet<u16>,
    /// The container's port and its answer, for each of [`Probe::endpoints`].
    pub pages: BTreeMap<String, (u16, Status)>,
    /// The mounts whose files outlive the task, by target.
    pub mounts: BTreeMap<String, MountUse>,
    /// The files that are open for writing outside those mounts.
    pub other_files: BTreeSet<String>,
    /// Whether any such file may hold data, including those whose names change.
    pub has_local_data: Option<bool>,
    /// The databases that the task has written outside all mounts, and that end with it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unmounted_databases: BTreeSet<String>,
    /// Whether other containers can reach any TCP port, including an ephemeral one.
    pub listens: Option<bool>,
    pub image: ImageTraits,
}

/// How a task uses a mount. Paths are relative to the mount.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MountUse {
    /// A volume with its subpath, or a path of the host. Empty for an anonymous volume.
    pub source: String,
    /// The mount and the permissions let the task create files in its data directory.
    pub is_writable: bool,
    /// The topmost directories that are a working directory, or have a file open for writing.
    pub directories: BTreeSet<String>,
    /// The open files directly in those directories.
    pub files: BTreeSet<String>,
    /// The task that has begun to fill the empty volume, and has not finished.
    pub initializer: Option<TaskId>,
    /// A user has accepted that the host path was replaced. That ends when the task uses the path again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_replacement_accepted: bool,
    /// The directory or file that the service wrote to before its host path was replaced. The leader
    /// remembers it until a task has it at that path again, or a user accepts the loss.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<FileId>,
    /// The directory or file that the task has mounted from a host path. Never stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mounted: Option<FileId>,
    /// Never stored, because it changes while the service runs.
    pub content: Option<Content>,
}

/// Identifies a directory or file, even after it was renamed. It has no device number, because that
/// can change in a reboot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileId {
    pub node: NodeId,
    pub inode: u64,
    /// Distinguishes files with the same inode number. Some file systems do not record it.
    pub created_at: Option<SystemTime>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Content {
    /// The files of [`Probe::files`] that no longer exist.
    pub removed: BTreeSet<String>,
    /// A file near the top is named like an SQLite database.
    pub has_database: bool,
    /// The host path now leads to another directory than the one that the task writes to.
    pub is_replaced: bool,
    /// That directory was deleted, so it has no files that a restart could leave behind.
    pub is_deleted: bool,
    /// The mount is a file that no longer has a name on the host, so it ends with the task.
    pub is_unlinked: bool,
    /// The directories at the top of a volume. `None` if there are too many to list.
    pub subdirectories: Option<BTreeSet<String>>,
}

/// What the leader remembers about a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    pub services: BTreeMap<String, Baseline>,
    /// The facts that were missing at the last check, and that no user has given up.
    pub losses: Vec<Loss>,
}

/// What a service did when it last worked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    pub behavior: Behavior,
    /// The image that [`Behavior::image`] describes.
    pub image: String,
    /// A hash of the container's spec.
    pub fingerprint: String,
    /// How long a running task has needed to open its ports and serve its pages.
    pub startup: Duration,
    /// The paths of [`Behavior::unmounted_databases`] whose loss a user has accepted.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub expendable: BTreeSet<String>,
}

/// Returns the start of the arguments of `--accept` that give up a database in a container of
/// `service`. The database's path follows it.
pub fn unmounted_prefix(service: &str) -> String {
    format!("detach:{service}:")
}

/// Something that a service did, and no longer does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub service: String,
    pub kind: LossKind,
    /// The name of a page, the number of a port, or the target of a mount.
    pub subject: String,
    /// Continues a sentence that starts with the service's name.
    pub message: String,
}

impl Loss {
    /// Returns the argument of `--accept`.
    pub fn id(&self) -> String {
        format!(
            "lost:{}:{}",
            self.service,
            self.subject.trim_start_matches("port ")
        )
    }
}

/// Causes come before their symptoms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LossKind {
    /// A database has not finished its first start.
    FirstStart,
    /// The service no longer opens its data.
    Data,
    /// It can no longer write there.
    Write,
    /// None of its tasks runs.
    Task,
    Port,
    /// A route has disappeared from the spec.
    Route,
    #[default]
    #[serde(other)]
    Page,
}

/// A service that has written to a volume. The volume's record outlives the service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Writer {
    pub stack: String,
    pub service: String,
    pub target: String,
    pub subpath: String,
    pub image: String,
    pub traits: ImageTraits,
    pub usage: MountUse,
}

/// Returns whether `path` is named like a log, a cache or another file that a program can lose.
pub fn is_disposable(path: &str) -> bool {
    const WORDS: [&str; 10] = [
        "cache", "lock", "log", "logs", "out", "pid", "sock", "swp", "temp", "tmp",
    ];

    let mut words = path.split(|c: char| !c.is_ascii_alphabetic());
    words.any(|word| WORDS.iter().any(|known| word.eq_ignore_ascii_case(known)))
}

//! The files of a Compose project that `shoal deploy` sends to the cluster.
//!
//! The content of each mounted path is a tar archive inside a [cluster image](crate::image), the
//! *files image*. A volume mount names it in a label, and the node fills the volume from it once.
//! Shipped files use a volume without a name, so each task gets a fresh copy. With an [`Update`]
//! rule, the copy outlives the task, and the node merges each new image into it.

use std::collections::BTreeMap;

pub use crate::labels::HOST_PATHS_LABEL;
pub use crate::labels::MODES_LABEL;
pub use crate::labels::PATHS_LABEL;
use crate::spec::{MountKind, TaskSpec};
use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

/// The label of a volume mount that replaces a path of the project. Its value is that path.
pub const PATH_LABEL: &str = "shoal.path";
/// The label of such a mount that has the ID of its files image.
pub const IMAGE_LABEL: &str = "shoal.files";
/// The label of such a mount if its image adds [times](FileTime): the ID of the image without them.
pub const TIMELESS_LABEL: &str = "shoal.files.timeless";
/// The label of such a mount that has its [`Update`] rule.
pub const UPDATE_LABEL: &str = "shoal.files.update";
/// The label of such a mount if `shoal migrate` has filled its volume: the Unix time at which
/// Docker created the containers. No service has written to a file that is not newer.
pub const MIGRATED_LABEL: &str = "shoal.migrated.time";
/// The name of a single mounted file in its archive and its volume.
pub const SINGLE_FILE: &str = ".shoal-file";
/// The status message of a task that was rejected because its files conflict with the service's.
pub const CONFLICT_STATUS: &str = "conflicting files";

/// The maximum number of [parts](Part) of an archive.
pub const MAX_PARTS: usize = 256;

/// No registry can have a name below `.invalid`.
const PREFIX: &str = "files.invalid/project@";

/// The modification time of a data file, and whether it has holes.
///
/// These differ between copies of the same content, which must have the same archive. They are
/// therefore stored in a second image, as a JSON list with one item for each member. A member with `null`
/// gets the time of its extraction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTime(pub (i64, u32), pub bool);

/// A run of members of a large archive. Each is a layer of the files image, so a new version sends
/// and stores only the parts that have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Part {
    pub digest: String,
    /// The number of its bytes in the upload. 0 selects a part that the manager has.
    pub size: u64,
}

impl Part {
    /// Returns the text whose digest identifies an archive of several parts.
    pub fn list(parts: &[Self]) -> String {
        let digests: Vec<&str> = parts.iter().map(|part| part.digest.as_str()).collect();
        digests.join(" ")
    }
}

/// What happens to a file that both a service and a deployment have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum Update {
    /// The deployment fails.
    Stop,
    /// The service's version stays.
    Keep,
    /// The deployment's version replaces it. If it may be a database, the deployment fails.
    Replace,
    /// Like `Stop`. The shipped files may be initial data, so fewer of them are ever deleted.
    Data,
    /// Like `Data`, but the service's version stays.
    KeepData,
}

impl Update {
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    pub fn is_data(self) -> bool {
        matches!(self, Self::Data | Self::KeepData)
    }

    /// Returns whether the user has chosen the service's version for all conflicts.
    pub fn accepts_conflicts(self) -> bool {
        matches!(self, Self::Keep | Self::KeepData)
    }

    /// Returns the rule in the labels of a volume mount.
    pub fn of(labels: &BTreeMap<String, String>) -> Option<Self> {
        let value = labels
            .get(UPDATE_LABEL)
            .filter(|_| labels.contains_key(PATH_LABEL))?;
        Self::parse(value)
    }

    pub fn parse(value: &str) -> Option<Self> {
        value.parse().ok()
    }
}

/// Returns the reference of the files image `id`.
pub fn reference(id: &str) -> String {
    format!("{PREFIX}{id}")
}

/// Returns the ID in `reference`, if it names a files image.
pub fn id_of(reference: &str) -> Option<&str> {
    reference.strip_prefix(PREFIX)
}

/// Returns the ID of the files image that the labels of a volume mount name.
pub fn image_in(labels: &BTreeMap<String, String>) -> Option<&str> {
    let id = labels.get(IMAGE_LABEL)?;
    labels.contains_key(PATH_LABEL).then_some(id)
}

impl TaskSpec {
    /// Returns whether a mount has an [`Update`] rule.
    pub fn updates_files(&self) -> bool {
        self.container.mounts.iter().any(|mount| {
            matches!(&mount.kind, MountKind::Volume { labels, .. } if Update::of(labels).is_some())
        })
    }

    /// Returns the IDs of the files images that the spec's mounts name.
    pub fn file_images(&self) -> impl Iterator<Item = &str> {
        let mounts = self.container.mounts.iter();
        mounts.filter_map(|mount| match &mount.kind {
            MountKind::Volume { labels, .. } => image_in(labels),
            _ => None,
        })
    }
}

//! Identifies the files that an image or an upload was made from.

use serde::{Deserialize, Serialize};

use crate::text::printable;

/// What a built image or the files of a path were made from.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Sources {
    /// `None` if they are unknown.
    pub digest: Option<String>,
    /// The files that Git ignores.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
    /// The path on this machine.
    #[serde(skip)]
    pub path: std::path::PathBuf,
}

impl Sources {
    /// Names the ignored files of `earlier` that are missing here, as paths below `parent`.
    pub fn lacks(&self, earlier: &Self, parent: &str) -> Option<String> {
        let lost = earlier
            .ignored
            .iter()
            .filter(|name| self.path.join(name).symlink_metadata().is_err());
        let lost: Vec<_> = lost
            .map(|name| format!("{parent}/{}", printable::one_line(name)))
            .collect();
        (!lost.is_empty()).then(|| lost.join(", "))
    }
}

/// Returns the time in the form of a file's time of change.
pub(crate) fn now() -> (i64, i64) {
    let now = jiff::Timestamp::now();
    (now.as_second(), now.subsec_nanosecond().into())
}

pub(crate) fn nanoseconds((seconds, rest): (i64, i64)) -> i64 {
    seconds * 1_000_000_000 + rest
}

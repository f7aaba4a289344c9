//! Counts log lines that could not be stored. The counters are files in the exec root, which is not on the full disk; they
//! outlive the container and the supervisor until the daemon has reported them (`client::dropped`).

use std::fs;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_fs::Durability;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Dropped {
    pub(crate) lines: u64,
    /// The latest cause.
    pub(crate) error: String,
}

pub(crate) fn read(path: &Path) -> Option<Dropped> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

/// Adds to the counter of the container `id`.
pub(super) fn count(directory: &Path, id: &str, lines: u64, error: &io::Error) -> io::Result<()> {
    let path = directory.join(id);
    let dropped = Dropped {
        lines: read(&path).unwrap_or_default().lines + lines,
        error: error.to_string(),
    };
    let fresh = directory.join(".new");
    let json = serde_json::to_vec(&dropped)?;
    shoal_fs::replace_via(&path, &fresh, 0o600, &json, Durability::Volatile)
}

//! Stores a part of the node's description, so that the first description after a restart has it.

use std::{
    io,
    path::{Path, PathBuf},
};

use shoal_fs::Durability;
use tokio::task::spawn_blocking;
use tracing::warn;

/// Replaces the content of `file` atomically. Blocks.
pub(super) fn write(file: &Path, json: &[u8]) -> io::Result<()> {
    shoal_fs::replace(file, json, Durability::Intact)
}

/// Like [`write()`], but does not block, and only logs a failure.
pub(super) async fn store(file: PathBuf, report: serde_json::Value) {
    let written = spawn_blocking(move || {
        if let Err(error) = write(&file, report.to_string().as_bytes()) {
            warn!(path = %file.display(), %error, "failed to save a part of the node's description");
        }
    });
    written.await.unwrap_or_default();
}

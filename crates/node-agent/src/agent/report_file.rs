//! Stores a part of the node's description, so that the first description after a restart has it.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use tokio::task::spawn_blocking;
use tracing::warn;

/// Replaces the content of `file` atomically. Blocks.
pub(super) fn write(file: &Path, json: &[u8]) -> io::Result<()> {
    let temporary = file.with_extension("new");
    let mut output = fs::File::create(&temporary)?;
    output.write_all(json)?;
    output.sync_all()?;
    fs::rename(temporary, file)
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

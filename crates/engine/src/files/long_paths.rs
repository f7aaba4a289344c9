//! Finds paths that are too long to export. Once an archive has started, an error can only close
//! the connection, so this check runs first.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use rustix::fs::{Dir, FileType, OFlags};

use super::root::{RealPath, Root, join, open, reopen};

/// The length of the longest path that the kernel opens.
pub(super) const MAX_PATH_BYTES: usize = 4095;
/// Bounds the delay of a large volume's export.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a path below `directory` that exceeds the limit. Other errors are left to the export.
pub(super) fn find(directory: &Path) -> Option<RealPath> {
    let (root, started) = (Root::new(open(directory).ok()?), Instant::now());
    let list = |path: &[u8]| Dir::new(reopen(&root.find(path)?, OFlags::DIRECTORY)?);

    let mut pending = vec![RealPath::new()];
    while let Some(parent) = pending.pop() {
        let Ok(entries) = list(&parent) else { continue };
        for entry in entries.map_while(Result::ok) {
            if started.elapsed() > TIMEOUT {
                return None;
            }
            let name = entry.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }

            let path = join(&parent, name);
            if path.len() > MAX_PATH_BYTES {
                return Some(path);
            }
            if matches!(entry.file_type(), FileType::Directory | FileType::Unknown) {
                pending.push(path);
            }
        }
    }
    None
}

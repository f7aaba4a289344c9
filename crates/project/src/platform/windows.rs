//! Windows.

#![expect(
    clippy::unnecessary_wraps,
    reason = "the signatures are the same on every operating system"
)]

use std::{
    fs::{File, Metadata},
    io::{self, PipeReader},
    os::windows::{fs::MetadataExt as _, io::OwnedHandle},
    path::{Path, PathBuf},
};

use super::info::FileInfo;

/// File times count units of 100 ns since 1601.
const TICKS_PER_SECOND: i64 = 10_000_000;

const SECONDS_BEFORE_1970: i64 = 11_644_473_600;

pub fn async_reader(reader: PipeReader) -> io::Result<tokio::fs::File> {
    Ok(File::from(OwnedHandle::from(reader)).into())
}

/// Windows has no permission to execute, so every file gets it, as with Docker.
pub fn file_info(metadata: &Metadata) -> FileInfo {
    let kind = if metadata.is_symlink() {
        0o120_000
    } else if metadata.is_dir() {
        0o040_000
    } else {
        0o100_000
    };
    let ticks = i64::try_from(metadata.last_write_time()).unwrap_or(i64::MAX);
    let seconds = ticks / TICKS_PER_SECOND - SECONDS_BEFORE_1970;
    let modified = (seconds, ticks % TICKS_PER_SECOND * 100);
    FileInfo {
        mode: kind | 0o755,
        id: metadata.creation_time(),
        modified,
        changed: modified,
    }
}

pub fn file_owner(_metadata: &Metadata) -> (u32, u32) {
    (0, 0)
}

pub fn open_regular_file(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Windows has no local daemon.
pub fn rootless_exec_root() -> Option<PathBuf> {
    None
}

pub fn pax_records(_path: &Path, _metadata: &Metadata, _is_exact: bool) -> io::Result<Vec<u8>> {
    Ok(Vec::new())
}

pub fn has_holes(_metadata: &Metadata) -> bool {
    false
}

pub fn shared_inode(_metadata: &Metadata) -> Option<(u64, u64)> {
    None
}

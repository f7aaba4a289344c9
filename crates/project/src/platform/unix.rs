//! Linux and macOS.

use std::{
    fs::{File, Metadata},
    io::{self, PipeReader},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use shoal_fs::attributes::{self, PAX_HOLES, add_pax_record};
use tokio::net::unix::pipe;

use super::info::FileInfo;

pub fn async_reader(reader: PipeReader) -> io::Result<pipe::Receiver> {
    pipe::Receiver::from_owned_fd(reader.into())
}

pub fn file_info(metadata: &Metadata) -> FileInfo {
    FileInfo {
        mode: metadata.mode(),
        id: metadata.ino(),
        modified: (metadata.mtime(), metadata.mtime_nsec()),
        changed: (metadata.ctime(), metadata.ctime_nsec()),
    }
}

/// Returns the IDs of a file's user and group.
pub fn file_owner(metadata: &Metadata) -> (u32, u32) {
    (metadata.uid(), metadata.gid())
}

/// Opens a file for reading. It neither follows a symbolic link nor waits for the writer of a pipe.
pub fn open_regular_file(path: &Path) -> io::Result<File> {
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    File::options().read(true).custom_flags(flags).open(path)
}

/// Returns the default exec root of this user's rootless daemon, or `None` for root.
pub fn rootless_exec_root() -> Option<PathBuf> {
    let user = rustix::process::geteuid();
    let directory = std::env::var_os("XDG_RUNTIME_DIR")
        .map(PathBuf::from)
        .filter(|path| path.is_absolute())
        .unwrap_or_else(|| format!("/run/user/{}", user.as_raw()).into());
    (!user.is_root()).then(|| directory.join("shoal"))
}

/// Returns the pax records that keep the extended attributes of a file. `is_exact` adds its exact
/// time and its holes, which differ between checkouts.
pub fn pax_records(path: &Path, metadata: &Metadata, is_exact: bool) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    if is_exact && let Some(time) = attributes::pax_time(metadata.mtime(), metadata.mtime_nsec()) {
        add_pax_record(&mut records, b"mtime", &time);
    }
    if is_exact && has_holes(metadata) {
        add_pax_record(&mut records, PAX_HOLES.0.as_bytes(), PAX_HOLES.1);
    }
    // The attributes of macOS have no meaning on Linux.
    #[cfg(target_os = "linux")]
    for (name, value) in attributes::read(path)? {
        let (key, value) = attributes::pax_attribute(&name, &value);
        add_pax_record(&mut records, key.as_bytes(), &value);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = path;
    Ok(records)
}

pub fn has_holes(metadata: &Metadata) -> bool {
    metadata.is_file() && metadata.blocks().saturating_mul(512) < metadata.len()
}

/// Identifies a file that has several names.
pub fn shared_inode(metadata: &Metadata) -> Option<(u64, u64)> {
    (!metadata.is_dir() && metadata.nlink() > 1).then(|| (metadata.dev(), metadata.ino()))
}

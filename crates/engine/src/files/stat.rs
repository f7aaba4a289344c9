//! Returns the metadata of a path in a container.

use rustix::{
    fs::{self, FileType},
    io::Errno,
};
use shoal_types::Timestamp;

use super::root::{RealPath, Root, kind};

/// The metadata of a path, from stat(2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathStat {
    pub name: String,
    pub size: i64,
    /// Includes the file type, as in stat(2).
    pub mode: u32,
    pub modified: Timestamp,
    /// The final target of a symbolic link, resolved as far as it exists.
    pub link_target: String,
}

/// The metadata of a file in a build's tree.
#[derive(Debug, Clone, Copy)]
pub struct FileStatus {
    pub kind: FileType,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    /// Seconds since the epoch.
    pub modified: i64,
    pub device: (u32, u32),
    /// The device and inode, which identify hard links.
    pub inode: (u64, u64),
    /// The number of hard links.
    pub names: u64,
}

/// Returns the metadata of a path, and the resolved path.
pub(super) fn stat(root: &Root, path: &str) -> Result<(PathStat, RealPath), Errno> {
    let real = root.resolve_entry(path.as_bytes())?;
    let found = root.find(&real)?;
    let stat = fs::fstat(&found)?;
    let kind = kind(&stat);
    let names_directory = path.ends_with('/') || path.ends_with("/.");
    if names_directory && kind != FileType::Directory {
        return Err(Errno::NOTDIR);
    }
    let link_target = if kind == FileType::Symlink {
        let target = root.resolve_missing(path.as_bytes())?;
        format!("/{}", String::from_utf8_lossy(&target))
    } else {
        String::new()
    };
    let found = PathStat {
        name: base(path).to_owned(),
        size: stat.st_size,
        mode: stat.st_mode,
        modified: Timestamp::from_unix(
            stat.st_mtime,
            u32::try_from(stat.st_mtime_nsec).unwrap_or(0),
        ),
        link_target,
    };
    Ok((found, real))
}

/// Returns the last component, like Go's `filepath.Base`. For a path that ends in `/.`, that is the dot.
pub(super) fn base(path: &str) -> &str {
    let whole = path.trim_end_matches('/');
    match whole.rsplit('/').next() {
        None | Some("") => "/",
        // `..` cannot be the name of an archive entry.
        Some("..") => ".",
        Some(name) => name,
    }
}

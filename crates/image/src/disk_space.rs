//! Measures the disk, and keeps a reserve of free space.

use std::{fs::File, io, path::Path};

use rustix::fs as rfs;

/// The number of bytes between two checks of the free space.
const CHECK_BYTES: u64 = 64 << 20;

/// The size of a file system in bytes, without the blocks that are reserved for root.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub total: u64,
    pub free: u64,
    /// The number of inodes; 0 if the file system has no fixed number, like btrfs.
    pub inodes: u64,
    pub free_inodes: u64,
}

impl DiskSpace {
    /// Measures the file system that holds `path`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let stat = rfs::statvfs(path)?;
        let used = stat.f_blocks.saturating_sub(stat.f_bfree);
        let total = used.saturating_add(stat.f_bavail);
        Ok(Self {
            total: total.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
            inodes: stat.f_files,
            free_inodes: stat.f_favail,
        })
    }
}

/// Stops a long write before the filesystem is full.
pub(crate) struct SpaceGuard {
    keep_free: u64,
    /// The bytes that may be written before the next check.
    unchecked: u64,
}

impl SpaceGuard {
    /// Leaves `keep_free` bytes of the filesystem free.
    pub(crate) fn new(keep_free: u64) -> Self {
        Self {
            keep_free,
            unchecked: 0,
        }
    }

    /// Checks that there is enough free space. Call this before writing `bytes` bytes to `file`.
    pub(crate) fn before(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        if bytes <= self.unchecked {
            self.unchecked -= bytes;
            return Ok(());
        }
        let stat = rfs::fstatvfs(file)?;
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        let spare = free.saturating_sub(self.keep_free);
        if spare < bytes {
            let text = format!(
                "no space left: less than {} bytes would stay free; free disk space, for example by removing images",
                self.keep_free
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        self.unchecked = CHECK_BYTES.min(spare - bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_store_rejects_writes_when_the_disk_is_nearly_full() {
        let directory = tempfile::tempdir().unwrap();
        let file = File::create(directory.path().join("file")).unwrap();
        SpaceGuard::new(0).before(&file, 1).unwrap();
        let refused = SpaceGuard::new(u64::MAX).before(&file, 1).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::StorageFull);
    }
}

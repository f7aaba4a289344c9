//! Controls the writeback of files.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::Path,
};

use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::check;

/// Atomically replaces a file that need not survive a reboot. `temporary` must be on the same file system.
pub(crate) fn replace_volatile(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    fs::write(temporary, content)?;
    // ext4 flushes a file that is renamed over another, and removing it then waits for the disk.
    match renameat_with(CWD, temporary, CWD, path, RenameFlags::EXCHANGE) {
        Ok(()) => fs::remove_file(temporary),
        Err(_) => fs::rename(temporary, path),
    }
}

/// Starts writing a range of `file` to disk, without waiting. Only a later flush makes the data durable.
pub fn start_writeback(file: &File, offset: u64, length: u64) -> io::Result<()> {
    let (offset, length, flags) = (offset as i64, length as i64, libc::SYNC_FILE_RANGE_WRITE);
    // SAFETY: the descriptor is open, and sync_file_range(2) takes no pointers.
    check(unsafe { libc::sync_file_range(file.as_raw_fd(), offset, length, flags) }).map(drop)
}

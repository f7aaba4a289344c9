//! Controls the writeback of files.

use std::{fs::File, io, os::fd::AsRawFd};

use super::check;

/// Starts writing a range of `file` to disk, without waiting. Only a later flush makes the data durable.
pub fn start_writeback(file: &File, offset: u64, length: u64) -> io::Result<()> {
    let (offset, length, flags) = (offset as i64, length as i64, libc::SYNC_FILE_RANGE_WRITE);
    // SAFETY: the descriptor is open, and sync_file_range(2) takes no pointers.
    check(unsafe { libc::sync_file_range(file.as_raw_fd(), offset, length, flags) }).map(drop)
}

//! Lets the disk work while a large file is still being written.

use std::{fs::File, os::fd::AsRawFd as _};

/// Starts writing the changed pages of `file`, without waiting. Only a later flush makes them
/// durable, and it also reports any error.
#[expect(unsafe_code, reason = "neither nix nor rustix has sync_file_range")]
pub fn start_writeback(file: &File) {
    // SAFETY: the descriptor is open, and sync_file_range(2) takes no pointers.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

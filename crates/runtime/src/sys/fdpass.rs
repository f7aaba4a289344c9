//! Passes bytes and descriptors over a Unix stream socket, without blocking.

use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

use shoal_process::{RecvFlags, SendFlags, receive_with_fds, send_with_fds};

/// Sends `bytes`, with `fds` attached to the first byte. Returns the number of bytes sent; the descriptors are sent if
/// any byte is.
pub(crate) fn send(
    socket: BorrowedFd<'_>,
    bytes: &[u8],
    fds: &[BorrowedFd<'_>],
) -> io::Result<usize> {
    send_with_fds(socket, bytes, fds, SendFlags::DONTWAIT)
}

/// Receives bytes into `buffer` and any descriptors into `fds`. 0 is the end of the stream.
pub(crate) fn receive(
    socket: BorrowedFd<'_>,
    buffer: &mut [u8],
    fds: &mut Vec<OwnedFd>,
) -> io::Result<usize> {
    receive_with_fds(socket, buffer, fds, RecvFlags::DONTWAIT)
}

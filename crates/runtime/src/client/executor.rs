//! Runs file descriptors and blocking work on the Tokio executor.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A descriptor whose readiness wakes the executor.
pub(super) fn watched(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    #[expect(
        deprecated,
        reason = "its successor is unsafe; an OwnedFd gives the same descriptor as long as it lives"
    )]
    AsyncFd::with_interest(fd, interest)
}

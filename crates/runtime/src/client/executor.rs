//! Helpers that use file descriptors and blocking tasks with Tokio.

use std::io;
use std::os::fd::OwnedFd;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::task::JoinError;

/// Registers a file descriptor with Tokio's reactor.
pub(super) fn watched(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    #[expect(
        deprecated,
        reason = "its successor is unsafe; an OwnedFd gives the same descriptor as long as it lives"
    )]
    AsyncFd::with_interest(fd, interest)
}

/// Returns the result of a task, or continues its panic in the caller.
pub(super) async fn join<T>(task: impl Future<Output = Result<T, JoinError>>) -> T {
    task.await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

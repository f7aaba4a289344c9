//! Runs work outside of the calling task. The work completes even if the caller is cancelled, and a panic propagates to the
//! caller.

use std::panic::resume_unwind;

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let result = tokio::task::spawn_blocking(work).await;
    result.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

/// Runs `work` in a task of its own.
pub(crate) async fn to_completion<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let result = tokio::spawn(work).await;
    result.unwrap_or_else(|error| resume_unwind(error.into_panic()))
}

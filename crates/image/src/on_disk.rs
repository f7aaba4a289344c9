//! Short file operations in asynchronous code and in destructors.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work` on this thread, after passing the thread's other tasks to another one. A stalled
/// disk then blocks only the calling task.
pub fn on_disk<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

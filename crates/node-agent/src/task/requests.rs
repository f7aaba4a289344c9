//! The channel from users' commands on a task's container to the task's worker.

use std::sync::OnceLock;

use tokio::sync::{Mutex, MutexGuard, Notify};

/// A user's request to remove the container.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Removal {
    /// Also remove its anonymous volumes.
    pub(crate) volumes: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Requests {
    changed: Notify,
    removal: OnceLock<Removal>,
    signalling: Mutex<bool>,
}

impl Requests {
    /// Makes the worker inspect the container again.
    pub(crate) fn wake(&self) {
        self.changed.notify_one();
    }

    pub(crate) async fn woken(&self) {
        self.changed.notified().await;
    }

    /// The first request wins.
    pub(crate) fn remove(&self, removal: Removal) {
        self.removal.get_or_init(|| removal);
        self.wake();
    }

    pub(crate) fn removal(&self) -> Option<Removal> {
        self.removal.get().copied()
    }

    /// Held while a signal is sent and reported, so that the `kill` event precedes the `die` event.
    /// The value is whether a user has sent a signal.
    pub(crate) async fn signalling(&self) -> MutexGuard<'_, bool> {
        self.signalling.lock().await
    }
}

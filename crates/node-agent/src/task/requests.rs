//! The channel from users' commands on a task's container to the task's worker.

use std::sync::OnceLock;

use tokio::{
    sync::{Mutex, MutexGuard, Notify},
    time::{Duration, Instant},
};

use super::one_off::{ATTACH_TIMEOUT, Client};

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
    client: parking_lot::Mutex<Client>,
    attach_deadline: OnceLock<Instant>,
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

    /// Returns the client of a one-off command, and for how much longer it is awaited. That time
    /// begins when the container `is_prepared`.
    pub(crate) fn client(&self, is_prepared: bool) -> (Client, Option<Duration>) {
        let mut client = self.client.lock();
        if *client != Client::Awaited || !is_prepared {
            return (*client, None);
        }

        let now = Instant::now();
        let deadline = *self.attach_deadline.get_or_init(|| now + ATTACH_TIMEOUT);
        if now >= deadline {
            *client = Client::Gone;
        }
        (*client, deadline.checked_duration_since(now))
    }

    /// Returns `false` if the client has reached that state before.
    pub(crate) fn advance_client(&self, next: Client) -> bool {
        let mut client = self.client.lock();
        let advances = *client < next;
        *client = next.max(*client);
        self.wake();
        advances
    }

    /// Held while a signal is sent and reported, so that the `kill` event precedes the `die` event.
    /// The value is whether a user has sent a signal.
    pub(crate) async fn signalling(&self) -> MutexGuard<'_, bool> {
        self.signalling.lock().await
    }
}

//! The idle HTTP/1.1 connections of one thread.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use foldhash::HashMap;
use tokio::time::Instant;

use super::connection::Connection;
use crate::routing::target::Target;

/// How long an unused connection stays open.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest idle time before a request that cannot be retried. Servers close idle connections
/// after as little as two seconds, and a request that crosses the close is lost.
pub(crate) const SAFE_IDLE: Duration = Duration::from_secs(1);

pub(crate) struct Pool {
    /// The connections of each backend, the most recently used last.
    #[expect(clippy::vec_box, reason = "requests move connections in and out")]
    idle: RefCell<HashMap<u64, Vec<Box<Connection>>>>,
    /// How many more connections the pool accepts.
    room: Cell<usize>,
}

impl Pool {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            idle: RefCell::default(),
            room: Cell::new(capacity),
        }
    }

    pub(crate) fn take(
        &self,
        target: &Target,
        can_retry: bool,
        now: Instant,
    ) -> Option<Box<Connection>> {
        let mut idle = self.idle.borrow_mut();
        let connections = idle.get_mut(&target.serial)?;
        loop {
            let mut connection =
                connections.pop_if(|last| can_retry || now < last.idle_since + SAFE_IDLE)?;
            self.room.update(|room| room + 1);
            if connection.is_usable() {
                return Some(connection);
            }
            if connection.responses == 1 && now < connection.idle_since + SAFE_IDLE {
                target.reuse.record_close(now);
            }
        }
    }

    pub(crate) fn put(&self, mut connection: Box<Connection>) {
        if let Some(room) = self.room.get().checked_sub(1) {
            self.room.set(room);
            connection.responses += 1;
            connection.shrink();
            connection.idle_since = Instant::now();
            let mut idle = self.idle.borrow_mut();
            idle.entry(connection.serial).or_default().push(connection);
        }
    }

    /// Closes the idle connections of one backend.
    pub(crate) fn clear(&self, serial: u64) {
        let closed = self.idle.borrow_mut().remove(&serial).unwrap_or_default();
        self.room.update(|room| room + closed.len());
    }

    /// Closes the connections that have expired or that their backend has closed.
    pub(crate) fn prune(&self, now: Instant) {
        self.idle.borrow_mut().retain(|_, connections| {
            let before = connections.len();
            connections.retain_mut(|idle| now < idle.idle_since + IDLE_TIMEOUT && idle.is_usable());
            self.room.update(|room| room + before - connections.len());
            !connections.is_empty()
        });
    }
}

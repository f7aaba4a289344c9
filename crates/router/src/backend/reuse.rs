//! Whether a backend keeps its connections open.
//!
//! Servers such as uWSGI close each connection after one response without announcing it. A request
//! that crosses the close is lost, and a `POST` cannot be retried.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a close is remembered. It may have had another cause, such as a reload.
const MEMORY: Duration = Duration::from_mins(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Habit {
    Unknown,
    /// The backend has answered a second request on a connection.
    KeepsOpen,
    /// The backend has closed a connection soon after its first response.
    Closes,
}

#[derive(Default)]
pub(crate) struct Reuse {
    keeps_open: AtomicBool,
    closed_at: Mutex<Option<Instant>>,
}

impl Reuse {
    pub(crate) fn habit(&self, now: Instant) -> Habit {
        if self.keeps_open.load(Relaxed) {
            Habit::KeepsOpen
        } else if self.closed_at.lock().is_some_and(|at| now < at + MEMORY) {
            Habit::Closes
        } else {
            Habit::Unknown
        }
    }

    pub(crate) fn record_second_response(&self) {
        self.keeps_open.store(true, Relaxed);
    }

    pub(crate) fn record_close(&self, now: Instant) {
        *self.closed_at.lock() = Some(now);
        self.keeps_open.store(false, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_is_remembered_for_a_minute() {
        let (reuse, now) = (Reuse::default(), Instant::now());
        reuse.record_second_response();
        assert_eq!(reuse.habit(now), Habit::KeepsOpen);

        reuse.record_close(now);
        assert_eq!(reuse.habit(now + MEMORY / 2), Habit::Closes);
        assert_eq!(reuse.habit(now + MEMORY), Habit::Unknown);
    }
}

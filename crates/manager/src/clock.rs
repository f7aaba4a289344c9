//! The manager's monotonic clock.

use std::time::Instant;

use shoal_transport::clock;
use shoal_types::Timestamp;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    origin: Instant,
    origin_wall: Timestamp,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self {
            origin: Instant::now(),
            origin_wall: clock::now(),
        }
    }

    /// Returns the monotonic time, for measuring durations.
    pub(crate) fn steady(&self) -> Timestamp {
        self.origin_wall.after(self.origin.elapsed())
    }
}

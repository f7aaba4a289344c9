//! Reduces an idle process's resident memory by unmapping its code pages after each busy period, including startup. The
//! allocator releases free heap pages itself.

use std::{convert::Infallible, time::Duration};

use nix::time::{ClockId, clock_gettime};
use tokio::time::{self, Instant};

use crate::sys::memory;

/// The sampling interval while the process is busy.
const BUSY: Duration = Duration::from_secs(1);
/// The sampling interval while the process is idle.
const IDLE: Duration = Duration::from_secs(5);

/// The process is busy if it uses more than 1/50 of one CPU.
const IDLE_SHARE: u32 = 50;

/// Unmaps the executable's pages whenever the process becomes idle. Runs until it is dropped.
pub async fn release_idle_memory() -> Infallible {
    let mut activity = Activity::default();
    let mut last = Instant::now();
    loop {
        time::sleep(if activity.was_busy { BUSY } else { IDLE }).await;
        let now = Instant::now();
        // An unreadable clock counts as idle.
        let spent = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID);
        let spent = spent.map_or(Duration::ZERO, Duration::from);
        if activity.sample(spent, now - last) {
            memory::forget_program();
        }
        last = now;
    }
}

#[derive(Debug)]
struct Activity {
    /// The CPU time at the last sample.
    spent: Duration,
    was_busy: bool,
}

impl Default for Activity {
    fn default() -> Self {
        Self {
            spent: Duration::ZERO,
            was_busy: true,
        }
    }
}

impl Activity {
    /// Records the total CPU time `spent` after an interval of `passed`. Returns whether a busy period just ended.
    fn sample(&mut self, spent: Duration, passed: Duration) -> bool {
        let is_busy = spent.saturating_sub(self.spent) > passed / IDLE_SHARE;
        self.spent = spent;
        std::mem::replace(&mut self.was_busy, is_busy) && !is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_busy_time_ends_once() {
        let mut activity = Activity::default();
        let millis = Duration::from_millis;
        let spent = [800, 820, 825, 2000, 3000, 3050, 3051].map(millis);
        let due = spent.map(|spent| activity.sample(spent, IDLE));
        assert_eq!(due, [false, true, false, false, false, true, false]);
    }
}

//! Reduces an idle process's resident memory by unmapping its code pages after each busy period, including startup. The
//! allocator releases free heap pages itself.

use std::{convert::Infallible, time::Duration};

use nix::sys::resource::{UsageWho, getrusage};
use nix::time::{ClockId, clock_gettime};
use tokio::time::{self, Instant};

use crate::sys::memory;

/// The sampling interval while the process is busy.
const BUSY: Duration = Duration::from_secs(1);
/// The sampling interval while the process is idle.
const IDLE: Duration = Duration::from_secs(5);

/// The process is busy if it uses more than 1/50 of one CPU.
const IDLE_SHARE: u32 = 50;
/// The process is also busy if it has more page faults in one interval. A short burst of requests uses little CPU time, but each
/// fault maps up to 64 KiB of code.
const IDLE_FAULTS: i64 = 128;

/// Unmaps the executable's pages whenever the process becomes idle. Runs until it is dropped.
pub async fn release_idle_memory() -> Infallible {
    let mut activity = Activity::default();
    let mut last = Instant::now();
    loop {
        let is_busy = activity.phase == Phase::Busy;
        time::sleep(if is_busy { BUSY } else { IDLE }).await;
        let now = Instant::now();
        if activity.sample(Usage::read(), now - last) {
            memory::forget_program();
        }
        last = now;
    }
}

/// Totals since the start of the process.
#[derive(Debug, Default, Clone, Copy)]
struct Usage {
    cpu: Duration,
    faults: i64,
}

impl Usage {
    /// An unreadable counter counts as idle.
    fn read() -> Self {
        let cpu = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID);
        let usage = getrusage(UsageWho::RUSAGE_SELF);
        Self {
            cpu: cpu.map_or(Duration::ZERO, Duration::from),
            faults: usage.map_or(0, |usage| usage.minor_page_faults()),
        }
    }
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Busy,
    /// The pages have just been unmapped, so page faults are expected even while the process is idle.
    Released,
    Idle,
}

#[derive(Debug, Default)]
struct Activity {
    last: Usage,
    phase: Phase,
}

impl Activity {
    /// Records `usage` after an interval of `passed`. Returns whether a busy period just ended.
    fn sample(&mut self, usage: Usage, passed: Duration) -> bool {
        let used_cpu = usage.cpu.saturating_sub(self.last.cpu) > passed / IDLE_SHARE;
        let grew = self.phase != Phase::Released && usage.faults - self.last.faults > IDLE_FAULTS;
        self.last = usage;
        self.phase = match self.phase {
            _ if used_cpu || grew => Phase::Busy,
            Phase::Busy => Phase::Released,
            Phase::Released | Phase::Idle => Phase::Idle,
        };
        self.phase == Phase::Released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether the pages are released after each sample of CPU milliseconds and page faults.
    fn releases<const N: usize>(samples: [(u64, i64); N]) -> [bool; N] {
        let mut activity = Activity::default();
        samples.map(|(millis, faults)| {
            let cpu = Duration::from_millis(millis);
            activity.sample(Usage { cpu, faults }, IDLE)
        })
    }

    #[test]
    fn unused_memory_is_released_only_once_per_idle_period() {
        let due = releases([800, 820, 825, 2000, 3000, 3050, 3051].map(|millis| (millis, 0)));
        assert_eq!(due, [false, true, false, false, false, true, false]);
    }

    #[test]
    fn idle_memory_is_released_only_once_per_idle_period() {
        let due = releases([900, 910, 1200, 1210, 1700, 1705, 2000].map(|faults| (0, faults)));
        assert_eq!(due, [false, true, false, false, false, true, false]);
    }
}

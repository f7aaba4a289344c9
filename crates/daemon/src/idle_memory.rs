//! Gives the program's own pages back when a busy time is over, the start among them: what an idle daemon
//! occupies is what it uses. Free pages of the heaps are the allocator's part.

use std::{convert::Infallible, time::Duration};

use nix::time::{ClockId, clock_gettime};
use shoal_engine::runtime::memory;
use tokio::time::{self, Instant};

/// Between looks, as long as there is something to do; the start is over after about this.
const BUSY: Duration = Duration::from_secs(1);
/// Between looks when there was nothing to do.
const IDLE: Duration = Duration::from_secs(5);

/// A process that takes more of one processor than one in so many is busy.
const IDLE_SHARE: u32 = 50;

/// Gives back at the end of each busy time, until it is dropped.
pub(crate) async fn keep() -> Infallible {
    let mut thrift = Thrift::default();
    let mut last = Instant::now();
    loop {
        time::sleep(if thrift.was_busy { BUSY } else { IDLE }).await;
        let now = Instant::now();
        // A clock that cannot be read says that all is idle.
        let spent = clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID);
        let spent = spent.map_or(Duration::ZERO, Duration::from);
        if thrift.look(spent, now - last) {
            memory::forget_program();
        }
        last = now;
    }
}

#[derive(Debug)]
struct Thrift {
    /// The processor's time that was spent up to the last look.
    spent: Duration,
    was_busy: bool,
}

impl Default for Thrift {
    fn default() -> Self {
        Self {
            spent: Duration::ZERO,
            was_busy: true,
        }
    }
}

impl Thrift {
    /// Whether a busy time has ended in the last `passed`, when the process has spent so much since its
    /// start.
    fn look(&mut self, spent: Duration, passed: Duration) -> bool {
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
        let mut thrift = Thrift::default();
        let millis = Duration::from_millis;
        let spent = [800, 820, 825, 2000, 3000, 3050, 3051].map(millis);
        let due = spent.map(|spent| thrift.look(spent, IDLE));
        assert_eq!(due, [false, true, false, false, false, true, false]);
    }
}

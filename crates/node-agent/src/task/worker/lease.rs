//! Holds back a task until it may use its replicated volumes.

use std::time::Duration;

use shoal_types::object::Task;
use tokio::time;

use super::Worker;
use crate::lease;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A lease normally arrives within this many polls, so a shorter wait is not reported.
const QUIET_POLLS: u64 = 20;

impl Worker {
    /// Waits until the task may start. Returns `false` if it should no longer run.
    pub(super) async fn await_lease(&self, task: &Task) -> bool {
        let mut polls = 0;
        while let Err(reason) = lease::admit(&self.context, task).await {
            // Restored managers may list the task as running, and only its end corrects that.
            if reason == lease::HELD {
                self.give_up(reason);
                return false;
            }

            polls += 1;
            if polls > QUIET_POLLS {
                self.set_start_error(reason);
            }
            time::sleep(POLL_INTERVAL).await;

            if !self.updates.borrow().wants_run() {
                return false;
            }
        }
        true
    }
}

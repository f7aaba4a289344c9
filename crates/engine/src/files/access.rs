//! Arbitrates between the users of a container's files.
//!
//! A transfer (`cp`, `export`) keeps the container's layer mounted, and the layer can be mounted only once. While another
//! operation waits for it, the transfer's client gets a limited time; then the transfer fails.

use std::{io, pin::pin, sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, OwnedMutexGuard, watch},
    time::{self, Instant},
};

/// How long a client may make no progress while any other operation waits.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a slow client may delay starts and removals in total.
const DELAY_LIMIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(crate) enum Priority {
    Transfer,
    /// A start or removal.
    Lifecycle,
}

/// The number of operations that need the files, by [`Priority`].
type Demand = [usize; 2];

#[derive(Default)]
pub(crate) struct Access {
    lock: Arc<Mutex<()>>,
    demand: watch::Sender<Demand>,
}

/// An operation's demand for the files. It lasts until the operation has mounted the layer, which a transfer from an earlier run
/// can prevent without holding the lock.
pub(crate) struct Claim {
    demand: watch::Sender<Demand>,
    priority: Priority,
}

impl Access {
    pub(crate) async fn acquire(&self, priority: Priority) -> (OwnedMutexGuard<()>, Claim) {
        self.demand.send_modify(|all| all[priority as usize] += 1);
        let claim = Claim {
            demand: self.demand.clone(),
            priority,
        };
        (self.lock.clone().lock_owned().await, claim)
    }

    pub(super) fn watchdog(&self) -> Watchdog {
        Watchdog {
            demand: Some(self.demand.subscribe()),
            ..Watchdog::default()
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.demand
            .send_modify(|all| all[self.priority as usize] -= 1);
    }
}

/// Limits the time that a transfer waits for its client. The default sets no limit.
#[derive(Default)]
pub(super) struct Watchdog {
    demand: Option<watch::Receiver<Demand>>,
    /// The time by which the client has delayed starts and removals.
    delayed: Duration,
    has_expired: bool,
}

impl Watchdog {
    /// Waits for one read from or write to the client. After one timeout, all later calls fail.
    pub(super) async fn wait<T>(&mut self, io: impl Future<Output = T>) -> io::Result<T> {
        let mut io = pin!(io);
        let mut stalled = Duration::ZERO;
        while !self.has_expired {
            let Some(demand) = &mut self.demand else {
                return Ok(io.await);
            };
            let [transfers, lifecycle] = *demand.borrow_and_update();
            let is_contended = transfers + lifecycle > 0;
            let mut left = STALL_TIMEOUT.saturating_sub(stalled);
            if lifecycle > 0 {
                left = left.min(DELAY_LIMIT.saturating_sub(self.delayed));
            }
            let began = Instant::now();
            let done = tokio::select! {
                biased;
                done = &mut io => Some(done),
                Ok(()) = demand.changed() => None,
                () = async { time::sleep(left).await }, if is_contended => {
                    self.has_expired = true;
                    None
                }
            };
            if lifecycle > 0 {
                self.delayed += began.elapsed();
            }
            if let Some(done) = done {
                return Ok(done);
            }
            stalled = if is_contended {
                stalled + began.elapsed()
            } else {
                Duration::ZERO
            };
        }
        let text = "the transfer timed out because it was blocking another operation on the container's files";
        Err(io::Error::new(io::ErrorKind::TimedOut, text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a client that pauses for `pause` before each of 100 chunks finishes its transfer.
    async fn finishes(pause: Duration, waiting: Option<Priority>) -> bool {
        let access = Access::default();
        let mut watchdog = access.watchdog();
        let _claim = match waiting {
            Some(priority) => Some(access.acquire(priority).await),
            None => None,
        };
        for _ in 0..100 {
            if watchdog.wait(time::sleep(pause)).await.is_err() {
                return false;
            }
        }
        true
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_is_cut_off_only_when_it_holds_up_another_operation() {
        let (stalled, slow, fast) = (STALL_TIMEOUT * 2, STALL_TIMEOUT / 2, STALL_TIMEOUT / 100);
        assert!(finishes(stalled, None).await);
        assert!(!finishes(stalled, Some(Priority::Transfer)).await);
        assert!(finishes(slow, Some(Priority::Transfer)).await);
        assert!(!finishes(slow, Some(Priority::Lifecycle)).await);
        assert!(finishes(fast, Some(Priority::Lifecycle)).await);
    }
}

//! Gives Raft and the controllers their own threads, and bounds a controller's share of a CPU.
//!
//! A task that computes without yielding delays the other tasks of its runtime. Raft's heartbeats,
//! the agents' sessions, the controllers and the API's requests therefore run on separate ones.

use std::{sync::LazyLock, time::Duration};

use nix::time::{ClockId, clock_gettime};
use shoal_raft_store::State;
use tokio::{
    runtime::{Builder, Handle, Runtime},
    time::{Instant, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// Returns the runtime of the controllers. The planner, the dispatcher and the search for problems
/// can each keep a thread busy.
pub(crate) fn controllers() -> Handle {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| start("controller", 3));
    RUNTIME.handle().clone()
}

/// Runs `work`, and the tasks that it spawns, on Raft's threads. Dropping the future cancels it.
pub(crate) async fn with_raft<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| start("raft", 2));

    let task = AbortOnDropHandle::new(RUNTIME.spawn(work.in_current_span()));
    // The runtime never shuts down, so only a panic can end the task early.
    task.await
        .unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

fn start(name: &str, threads: usize) -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .thread_keep_alive(Duration::from_millis(200))
        .enable_all()
        .build()
        .expect("failed to spawn threads for the manager")
}

/// Makes a loop rest in proportion to its work. The passes of a large cluster then cover more
/// changes each, instead of taking a whole CPU.
#[derive(Debug)]
pub(crate) struct Duty {
    cost: Duration,
    ended: Instant,
}

impl Duty {
    pub(crate) fn new() -> Self {
        Self {
            cost: Duration::ZERO,
            ended: Instant::now(),
        }
    }

    /// Runs a pass. It counts CPU time, so that a busy machine does not lengthen the rests too.
    pub(crate) fn run<T>(&mut self, pass: impl FnOnce() -> T) -> T {
        let used = || {
            clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
        };
        let before = used();
        let result = pass();
        (self.cost, self.ended) = (used().saturating_sub(before), Instant::now());
        result
    }

    /// Waits until `factor` times the last pass's CPU time, but at most `limit`, has passed since it.
    pub(crate) async fn rest(&self, factor: u32, limit: Duration) {
        let end = self.ended + (self.cost * factor).min(limit);
        // A timer would round a shorter rest up.
        if end > Instant::now() + Duration::from_millis(1) {
            sleep_until(end).await;
        }
    }
}

/// Returns the delay between passes over all services: `base` for each 30 of them. A controller's
/// CPU time per second therefore stays the same as the cluster grows, up to 600 services.
pub(crate) fn interval(base: Duration, state: &State) -> Duration {
    base * u32::try_from(state.service_count() / 30)
        .unwrap_or(u32::MAX)
        .clamp(1, 20)
}

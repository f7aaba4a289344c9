//! Keeps the leader's planning from delaying heartbeats, and bounds its share of a CPU.

use std::{sync::LazyLock, time::Duration};

use shoal_raft_store::State;
use tokio::runtime::{Builder, Handle, Runtime};

/// Returns the runtime of the controllers. A pass computes without yielding, so two of them would
/// block both threads of a small server's runtime, which serves Raft and the agents' sessions.
pub(crate) fn controllers() -> Handle {
    static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
        let mut builder = Builder::new_multi_thread();
        builder
            .worker_threads(2)
            .thread_name("controller")
            .thread_keep_alive(Duration::from_millis(200));
        let built = builder.enable_all().build();
        built
            .inspect_err(|error| tracing::warn!(%error, "failed to start the controllers' threads"))
            .ok()
    });
    RUNTIME
        .as_ref()
        .map_or_else(Handle::current, |runtime| runtime.handle().clone())
}

/// Returns the delay between passes over all services: `base` for each 30 of them. A controller's
/// CPU time per second therefore stays the same as the cluster grows, up to 600 services.
pub(crate) fn interval(base: Duration, state: &State) -> Duration {
    base * u32::try_from(state.service_count() / 30)
        .unwrap_or(u32::MAX)
        .clamp(1, 20)
}

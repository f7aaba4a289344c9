//! Runs the work for a client on the API's own threads, so that no request delays a heartbeat.

use futures_util::future::BoxFuture;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::backend::Backend;

tokio::task_local! {
    pub(super) static SERVES_CLIENT: ();
}

/// Returns whether the calling task serves one connection, so that nothing else depends on it.
pub fn is_serving_client() -> bool {
    SERVES_CLIENT.try_with(|()| ()).is_ok()
}

/// Starts `work`. It ends when the handle is dropped, as happens when the client disconnects.
pub(super) fn spawn<T: Send + 'static>(
    backend: &Backend,
    work: BoxFuture<'static, T>,
) -> AbortOnDropHandle<T> {
    let work = SERVES_CLIENT.scope((), work.in_current_span());
    AbortOnDropHandle::new(backend.workers.spawn(work))
}

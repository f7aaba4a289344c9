//! Suspends the leader's controllers while a recovery imports objects.
//!
//! They would act on a part of the cluster: create the records that seem to be missing, and remove
//! those that seem to be orphaned. Only the nodes' sessions, roles and liveness, and the list of
//! problems, continue.

use shoal_raft_store::Store;

/// Runs a controller to its end. An import drops it, as the end of a term would, and `start` is
/// called again afterwards.
pub(crate) async fn outside_import<F: Future<Output = ()>>(store: &Store, start: impl Fn() -> F) {
    let mut states = store.watch();
    while states.wait_for(|state| !state.is_importing()).await.is_ok() {
        let import = async { states.wait_for(|state| state.is_importing()).await.is_ok() };
        tokio::select! {
            // The controller must not see the state that suspends it.
            biased;
            is_open = import => if !is_open { return },
            () = Box::pin(start()) => return,
        }
    }
}

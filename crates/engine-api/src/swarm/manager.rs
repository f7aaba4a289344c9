//! Implements [`Control`] for the real manager.

use std::sync::Arc;

use futures_util::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use shoal_manager::{
    ClusterUsage, Commits, NoQuorum, Problems, RecvError, State, StoreStats,
    projects::lease::LeaseRequest,
};
use shoal_types::{
    NetworkId, NodeId, ServiceId, Version,
    object::{AnyNamed, LeaseId, ListenerSettings, RouterSettings},
    spec::{NetworkSpec, NodeSpec, ServiceSpec},
};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::control::{Change, Changes, ClusterSettings, Control, ControlResult, Rotation};
use shoal_manager::Control as Manager;

/// Discards the value that a write returns.
fn done<'a, T>(
    write: impl Future<Output = ControlResult<T>> + Send + 'a,
) -> BoxFuture<'a, ControlResult<()>> {
    write.map(|result| result.map(drop)).boxed()
}

impl Control for Manager {
    fn state(&self) -> BoxFuture<'_, ControlResult<Arc<State>>> {
        Box::pin(Self::state(self))
    }

    fn basis(&self) -> BoxFuture<'_, ControlResult<Arc<State>>> {
        Box::pin(Self::basis(self))
    }

    fn changes(&self) -> Changes {
        let commits = Self::changes(self);
        stream::unfold(commits, |mut commits| async move {
            loop {
                match commits.recv().await {
                    Ok(commit) => {
                        let change = Change {
                            version: commit.version,
                            at: commit.at,
                            objects: commit.changes.clone(),
                        };
                        return Some((change, commits));
                    }
                    // As in Docker, a slow reader loses the events that it missed.
                    Err(RecvError::Lagged { .. }) => {}
                    Err(RecvError::Closed) => return None,
                }
            }
        })
        .boxed()
    }

    fn commits_after(&self, version: Version) -> Option<Commits> {
        Some(self.changes_after(version))
    }

    fn leadership(&self) -> BoxStream<'static, ()> {
        WatchStream::new(Self::leadership(self)).map(drop).boxed()
    }

    fn local_state(&self) -> Arc<State> {
        Self::local_state(self)
    }

    fn raft_stats(&self) -> Option<StoreStats> {
        Some(Self::raft_stats(self))
    }

    fn problems(&self) -> watch::Receiver<Option<Arc<Problems>>> {
        Self::problems(self)
    }

    fn no_quorum(&self) -> Option<Arc<NoQuorum>> {
        Self::no_quorum(self)
    }

    fn is_caught_up(&self) -> bool {
        Self::is_caught_up(self)
    }

    fn api_authority(&self) -> BoxFuture<'_, ControlResult<String>> {
        Box::pin(Self::api_authority(self))
    }

    fn update_cluster(
        &self,
        version: Version,
        settings: ClusterSettings,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::update_cluster(self, version, settings))
    }

    fn update_router(
        &self,
        version: Version,
        settings: RouterSettings,
        listener: ListenerSettings,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::update_router(self, version, settings, listener))
    }

    fn rotate(&self, version: Version, which: Rotation) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::rotate(self, version, which))
    }

    fn create_service(&self, spec: ServiceSpec) -> BoxFuture<'_, ControlResult<ServiceId>> {
        Box::pin(Self::create_service(self, spec))
    }

    fn update_service(
        &self,
        id: ServiceId,
        version: Version,
        spec: ServiceSpec,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::update_service(self, id, version, spec))
    }

    fn set_registry_auth(
        &self,
        id: ServiceId,
        version: Version,
        auth: String,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::set_registry_auth(self, id, version, auth))
    }

    fn rollback_service(
        &self,
        id: ServiceId,
        version: Version,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::rollback_service(self, id, version))
    }

    fn run_service(&self, id: ServiceId) -> BoxFuture<'_, ControlResult<u64>> {
        Box::pin(Self::run_service(self, id))
    }

    fn remove_service(&self, id: ServiceId) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::remove_service(self, id))
    }

    fn view_volumes(&self, names: Vec<String>) {
        Self::view_volumes(self, names);
    }

    fn usage(&self) -> ClusterUsage {
        Self::usage(self)
    }

    fn update_node(
        &self,
        id: NodeId,
        version: Version,
        spec: NodeSpec,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::update_node(self, id, version, spec))
    }

    fn remove_node(&self, id: NodeId, force: bool) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::remove_node(self, id, force))
    }

    fn create_network(&self, spec: NetworkSpec) -> BoxFuture<'_, ControlResult<NetworkId>> {
        Box::pin(Self::create_network(self, spec))
    }

    fn remove_network(&self, id: NetworkId) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::remove_network(self, id))
    }

    fn create_named(&self, object: AnyNamed) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::create_named(self, object))
    }

    fn update_named(&self, version: Version, object: AnyNamed) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::update_named(self, version, object))
    }

    fn replace_named(
        &self,
        version: Version,
        old: AnyNamed,
        new: AnyNamed,
    ) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::replace_named(self, version, old, new))
    }

    fn remove_named(&self, object: AnyNamed) -> BoxFuture<'_, ControlResult<()>> {
        done(Self::remove_named(self, object))
    }

    fn change_lease(&self, id: LeaseId, request: LeaseRequest) -> BoxFuture<'_, ControlResult<()>> {
        Box::pin(Self::change_lease(self, id, request))
    }

    fn storage(&self) -> Option<Self> {
        Some(self.clone())
    }

    fn under_lease(&self, id: LeaseId) -> Option<Arc<dyn Control>> {
        Some(Arc::new(Self::under_lease(self, id)))
    }
}

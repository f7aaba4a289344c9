//! The manager's control interface as a trait, so that tests can replace the cluster.

use std::sync::Arc;

use futures_util::{future::BoxFuture, stream::BoxStream};
use shoal_manager::{
    ClusterUsage, Commits, NoQuorum, ObjectChange, Problems, State, StoreStats,
    projects::lease::LeaseRequest,
};
use shoal_types::{
    NetworkId, NodeId, ServiceId, Timestamp, Version,
    object::{AnyNamed, LeaseId, ListenerSettings, RouterSettings},
    spec::{NetworkSpec, NodeSpec, ServiceSpec},
};
use tokio::sync::watch;

pub use shoal_manager::{ClusterSettings, ControlError, RootSettings, Rotation};

pub type ControlResult<T> = Result<T, ControlError>;

/// The time and the changes of one commit.
#[derive(Debug, Clone)]
pub struct Change {
    pub version: Version,
    pub at: Timestamp,
    pub objects: Vec<ObjectChange>,
}

/// A stream of future commits. It ends when the manager stops.
pub type Changes = BoxStream<'static, Change>;

/// Reads and writes the cluster state. A write completes when it is committed and visible to [`Control::state`].
pub trait Control: Send + Sync + 'static {
    /// Returns the committed state, including every write that completed before the call.
    fn state(&self) -> BoxFuture<'_, ControlResult<Arc<State>>>;

    /// Returns a state for validating a write. The write is validated again when it is applied.
    fn basis(&self) -> BoxFuture<'_, ControlResult<Arc<State>>> {
        self.state()
    }
    fn changes(&self) -> Changes;
    /// Returns a receiver for the stored commits after a version and for all later ones, if the manager stores commits.
    fn commits_after(&self, _version: Version) -> Option<Commits> {
        None
    }
    /// Yields once immediately, and then whenever the leader may have changed. It ends when the manager stops.
    fn leadership(&self) -> BoxStream<'static, ()> {
        Box::pin(futures_util::stream::pending())
    }
    /// Returns this manager's state, which may lag behind the leader's.
    fn local_state(&self) -> Arc<State>;
    /// Returns a receiver of the current problems. It holds `None` unless this manager is the leader.
    fn problems(&self) -> watch::Receiver<Option<Arc<Problems>>> {
        watch::channel(Some(Arc::default())).1
    }
    /// Returns the unreachable managers while there is no quorum.
    fn no_quorum(&self) -> Option<Arc<NoQuorum>> {
        None
    }
    /// Returns whether the local state has every commit that this manager had stored before it started.
    fn is_caught_up(&self) -> bool {
        true
    }

    /// Returns the certificate of the CA of `--api-addr` in PEM. Creates the CA if the cluster has none.
    fn api_authority(&self) -> BoxFuture<'_, ControlResult<String>>;
    /// Returns the metrics of this manager's Raft log, if it has one.
    fn raft_stats(&self) -> Option<StoreStats> {
        None
    }

    fn update_cluster(
        &self,
        version: Version,
        settings: ClusterSettings,
    ) -> BoxFuture<'_, ControlResult<()>>;
    fn update_router(
        &self,
        version: Version,
        settings: RouterSettings,
        listener: ListenerSettings,
    ) -> BoxFuture<'_, ControlResult<()>>;
    /// Replaces the selected join tokens or the unlock key. The old values stop working.
    fn rotate(&self, version: Version, which: Rotation) -> BoxFuture<'_, ControlResult<()>>;

    fn create_service(&self, spec: ServiceSpec) -> BoxFuture<'_, ControlResult<ServiceId>>;
    fn update_service(
        &self,
        id: ServiceId,
        version: Version,
        spec: ServiceSpec,
    ) -> BoxFuture<'_, ControlResult<()>>;
    fn set_registry_auth(
        &self,
        id: ServiceId,
        version: Version,
        auth: String,
    ) -> BoxFuture<'_, ControlResult<()>>;
    fn rollback_service(&self, id: ServiceId, version: Version)
    -> BoxFuture<'_, ControlResult<()>>;
    /// Starts a run of a scheduled job, and returns its number.
    fn run_service(&self, id: ServiceId) -> BoxFuture<'_, ControlResult<u64>>;
    fn remove_service(&self, id: ServiceId) -> BoxFuture<'_, ControlResult<()>>;

    /// Returns the recent measurements of the nodes and their tasks. Only the leader has them.
    fn usage(&self) -> ClusterUsage {
        ClusterUsage::default()
    }
    /// Adds the sizes of these volumes to later measurements.
    fn view_volumes(&self, _names: Vec<String>) {}

    fn update_node(
        &self,
        id: NodeId,
        version: Version,
        spec: NodeSpec,
    ) -> BoxFuture<'_, ControlResult<()>>;
    fn remove_node(&self, id: NodeId, force: bool) -> BoxFuture<'_, ControlResult<()>>;

    fn create_network(&self, spec: NetworkSpec) -> BoxFuture<'_, ControlResult<NetworkId>>;
    fn remove_network(&self, id: NetworkId) -> BoxFuture<'_, ControlResult<()>>;

    fn create_named(&self, object: AnyNamed) -> BoxFuture<'_, ControlResult<()>>;
    fn update_named(&self, version: Version, object: AnyNamed) -> BoxFuture<'_, ControlResult<()>>;
    /// Gives the name of `old` to `new`, if `old` is still at `version`.
    fn replace_named(
        &self,
        version: Version,
        old: AnyNamed,
        new: AnyNamed,
    ) -> BoxFuture<'_, ControlResult<()>>;
    fn remove_named(&self, object: AnyNamed) -> BoxFuture<'_, ControlResult<()>>;

    /// Acquires, renews or releases the lease of a deployment.
    fn change_lease(
        &self,
        _id: LeaseId,
        _request: LeaseRequest,
    ) -> BoxFuture<'_, ControlResult<()>> {
        let message = "this manager stores no leases".to_owned();
        Box::pin(std::future::ready(Err(ControlError::NotSupported {
            message,
        })))
    }
    /// Returns the real manager, for the operations that a test's cluster lacks.
    fn storage(&self) -> Option<shoal_manager::Control> {
        None
    }
    /// Returns a handle whose writes fail unless the lease is held, if the manager stores leases.
    fn under_lease(&self, _id: LeaseId) -> Option<Arc<dyn Control>> {
        None
    }
}

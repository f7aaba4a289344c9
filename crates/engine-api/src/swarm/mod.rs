//! The API's interface to the node's membership in a swarm.
//!
//! It is a trait because the daemon, which implements it, depends on this crate. Its methods return
//! boxed futures, so that the server needs no type parameters.

mod state;

use std::sync::Arc;

use futures_util::{future::BoxFuture, stream::BoxStream};
use shoal_engine::LogRecord;
use shoal_types::{
    NodeId, TaskId,
    metrics::RouteTraffic,
    object::UnlockKey,
    wire::{LogOptions, NetworkAssignment},
};

use crate::wire::{self, ErrorCode};

pub use self::state::{
    ActiveSwarm, BoxDuplex, Duplex, Forward, InitRequest, JoinRequest, SwarmState, Tokens,
};
pub use shoal_manager::{ClusterSettings, Control, ControlError, RootSettings, Rotation};

pub type Result<T, E = SwarmError> = std::result::Result<T, E>;

pub type LogRecords = BoxStream<'static, Result<LogRecord>>;

/// An error of a [`Membership`] call.
#[derive(Debug, thiserror::Error)]
pub enum SwarmError {
    /// The object does not exist.
    #[error("{0}")]
    Missing(String),
    /// The request is malformed.
    #[error("{0}")]
    Invalid(String),
    /// The unlock key is wrong.
    #[error("{0}")]
    Unauthorized(String),
    /// The node or the cluster is not in a state that allows the request.
    #[error("{0}")]
    Unavailable(String),
    #[error("{what}")]
    Failed {
        what: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Wraps another variant, and adds a specific error code for clients.
    #[error("{error}")]
    Coded { code: ErrorCode, error: Box<Self> },
}

impl SwarmError {
    #[must_use]
    pub fn with_code(self, code: ErrorCode) -> Self {
        let error = Box::new(self);
        Self::Coded { code, error }
    }
}

impl From<shoal_engine::runtime::LogError> for SwarmError {
    fn from(error: shoal_engine::runtime::LogError) -> Self {
        Self::Failed {
            what: "failed to read the log".to_owned(),
            source: Box::new(error),
        }
    }
}

/// The node's membership in a swarm, and its connections to other nodes.
pub trait Membership: Send + Sync + 'static {
    fn swarm(&self) -> SwarmState;

    /// Returns the control interface if this node is a manager. Cheaper than [`Self::swarm`].
    fn control(&self) -> Option<Control>;

    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<NodeId>>;

    /// Joins a swarm. After a timeout it returns [`SwarmError::Unavailable`], and the attempt continues in the background.
    ///
    /// A malformed or refused token or address is [`SwarmError::Invalid`].
    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<()>>;

    /// Starts the manager of a [locked](SwarmState::Locked) swarm. A wrong key is [`SwarmError::Unauthorized`].
    fn unlock(&self, key: UnlockKey) -> BoxFuture<'_, Result<()>>;

    /// Leaves the swarm and deletes its state. A manager needs `force`.
    fn leave(&self, force: bool) -> BoxFuture<'_, Result<()>>;

    /// Returns where this manager should send a cluster request. [`SwarmError::Unavailable`] means that the leader is unknown
    /// or unreachable, and that the caller should retry.
    fn forward(&self) -> BoxFuture<'_, Result<Forward>>;

    /// Connects to the container API of another node. This works only on the leader.
    fn containers_of(&self, node: NodeId) -> BoxFuture<'_, Result<BoxDuplex>>;

    /// Returns the cluster networks that are assigned to this node.
    fn assigned_networks(&self) -> Vec<Arc<NetworkAssignment>>;

    /// Returns why the managers keep the volume `name` on this worker, if they do.
    fn volume_need(&self, name: &str) -> Option<String>;

    /// Streams the output of a task from the node that runs or ran it.
    fn task_logs(&self, task: TaskId, options: LogOptions) -> BoxFuture<'_, Result<LogRecords>>;

    /// Streams the last `tail` lines of this node's access log, and with `follow` also the later lines.
    fn router_log(
        &self,
        tail: Option<u64>,
        follow: bool,
    ) -> BoxStream<'static, std::io::Result<Vec<u8>>>;

    /// Returns the request counters of this node's router. The list is empty without a router.
    fn route_traffic(&self) -> BoxFuture<'_, Vec<RouteTraffic>>;

    /// Warns if hosts on the internet can read or forge this node's overlay traffic.
    fn traffic_warnings(&self) -> Vec<String>;

    /// Returns the most severe fault that the node's self-check has found.
    fn fault(&self) -> Option<shoal_types::object::NodeFault>;

    /// Compares the node's actual state with the state that the managers assigned to it.
    fn doctor(&self) -> BoxFuture<'_, wire::Diagnosis>;
}

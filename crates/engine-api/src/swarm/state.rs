//! A node's swarm state, and the requests that change it.

use std::{collections::BTreeMap, time::Duration};

use shoal_types::{
    NodeId,
    object::SnapshotSettings,
    spec::{Availability, Ipv4Net},
};
use tokio::io::{AsyncRead, AsyncWrite};

use super::Control;

/// A node's state in a swarm.
#[derive(Clone, derive_more::Debug)]
pub enum SwarmState {
    /// The node is not in a swarm.
    Inactive,
    /// The node is joining. The text explains the delay.
    Pending(String),
    /// The node is a member but cannot participate. The text gives the reason and the remedy.
    Error(String),
    /// The node is a restarted manager that waits for the unlock key.
    Locked,
    #[debug("Active({})", _0.node)]
    Active(Box<ActiveSwarm>),
}

/// The state of a node that participates in a swarm.
#[derive(Clone)]
pub struct ActiveSwarm {
    pub node: NodeId,
    /// The advertised address without a port; `127.0.0.1` in local mode.
    pub node_addr: String,
    /// Present on managers.
    pub control: Option<Control>,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// The current problem, if any. For example, a worker cannot reach any manager, or a manager has no quorum.
    pub trouble: Option<String>,
    /// The address that this manager advertises, if its machine no longer has it.
    pub lost_addr: Option<std::net::IpAddr>,
    /// Managers, with their addresses (`host:port`).
    pub managers: Vec<(NodeId, String)>,
    /// Whether each manager is reachable. Only the leader fills this map. A manager that is not listed counts as reachable
    /// unless its node is down.
    pub reachability: BTreeMap<NodeId, bool>,
    /// The swarm's root certificate in PEM; empty in local mode. During a root rotation, managers have the new one here.
    pub trust_root: String,
    /// Both roots of a root rotation in PEM, by fingerprint. It is empty on workers and without a rotation.
    pub rotating_roots: BTreeMap<String, String>,
    /// The join tokens; empty in local mode.
    pub tokens: Tokens,
}

#[derive(Clone, Default, PartialEq, Eq, derive_more::Debug)]
#[debug("Tokens(..)")]
pub struct Tokens {
    pub worker: String,
    pub manager: String,
}

/// A request to create a swarm with this node as its first manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitRequest {
    /// The address or interface to listen on, with a port. `None` selects 0.0.0.0:2377.
    pub listen: Option<String>,
    /// Address or interface, with an optional port. If empty, it is chosen from the machine's routes.
    pub advertise: String,
    /// Address or interface for traffic between containers. If empty, `advertise` is used.
    pub data_path: String,
    /// The UDP port for traffic between containers.
    pub data_path_port: u16,
    pub force_new_cluster: bool,
    pub availability: Availability,
    /// The address pools for networks. An empty list selects 10.0.0.0/8.
    pub address_pools: Vec<Ipv4Net>,
    /// The prefix length of networks allocated from the pools.
    pub subnet_prefix: u8,
    pub task_history_limit: i64,
    /// The lifetime of node certificates; at least an hour.
    pub certificate_life: Duration,
    /// The heartbeat period, which determines how soon a silent node is marked down. Docker's default is five seconds.
    pub heartbeat_period: Duration,
    pub snapshots: SnapshotSettings,
    pub raft_ticks: [u32; 2],
    /// Managers need the unlock key after a restart.
    pub autolock: bool,
    /// With `None`, traffic is encrypted if the node has WireGuard.
    pub encrypt_traffic: Option<bool>,
    pub labels: BTreeMap<String, String>,
}

/// A request to join an existing swarm.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("JoinRequest({remotes:?}, ..)")]
pub struct JoinRequest {
    /// The address or interface to listen on, with a port. `None` selects 0.0.0.0:2377.
    pub listen: Option<String>,
    /// Address or interface, with an optional port. If empty, the manager uses the node's source address.
    pub advertise: String,
    /// Address or interface for traffic between containers. If empty, `advertise` is used.
    pub data_path: String,
    /// At least one manager address, as `host:port`.
    pub remotes: Vec<String>,
    /// `SWMTKN-1-digest-secret`. The token determines the node's role.
    pub token: String,
    pub availability: Availability,
}

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type BoxDuplex = Box<dyn Duplex>;

/// The destination of a cluster request.
pub enum Forward {
    /// This node is the leader.
    Here,
    /// A connection to the leader, which serves HTTP/1.1 on it with [`Api::for_managers`](crate::Api::for_managers).
    To(BoxDuplex),
    /// There is no quorum. The text names the unreachable managers and the remedy.
    Nobody(String),
}

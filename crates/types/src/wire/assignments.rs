//! A node's assignment set: its tasks, and the networks, secrets and peers that they need.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    Generation, NetworkId, NodeId, ServiceId, TaskId, TunnelKey,
    extension::AssignmentsExtensions,
    format,
    object::{Config, ContainerAttachment, Secret, Task},
    spec::{Ipv4Net, Protocol, Role},
};

/// The tasks that a node must run, and everything that it needs for them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Assignments {
    pub generation: Generation,
    /// The node's tasks, including those to stop. The agent stops and forgets any task that is absent.
    pub tasks: Vec<Arc<Task>>,
    /// Every network that one of the tasks is attached to, and the ingress network.
    pub networks: Vec<Arc<NetworkAssignment>>,
    /// The secrets and configs that the tasks use.
    pub secrets: Vec<Arc<Secret>>,
    pub configs: Vec<Arc<Config>>,
    /// The node's role. If the node's certificate has a different role, the node requests a new certificate.
    pub role: Role,
    /// All managers, sorted by node id.
    pub managers: Vec<ManagerPeer>,
    /// The other nodes that have a data path address, sorted by node id.
    pub peers: Vec<DataPeer>,
    /// The UDP port of the data path; 0 in local mode.
    pub data_path_port: u16,
    /// The attachments of the node's standalone containers to cluster networks.
    #[serde(deserialize_with = "format::since_5")]
    pub containers: Vec<ContainerAttachment>,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: AssignmentsExtensions,
}

/// A manager and the address of its cluster port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ManagerPeer {
    pub node: NodeId,
    /// The address in the form `host:port`.
    pub addr: String,
}

/// The data path address of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataPeer {
    pub node: NodeId,
    pub addr: IpAddr,
    /// The managers have marked the node as down. Its kernel may still forward traffic, so the route to it stays.
    #[serde(deserialize_with = "format::since_4")]
    pub is_down: bool,
    /// The node's public key. It is sent only to nodes that have an encrypted network.
    #[serde(deserialize_with = "format::since_5")]
    pub key: Option<TunnelKey>,
}

/// A network with all of its endpoints, on every node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkAssignment {
    pub id: NetworkId,
    pub name: String,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    pub vni: u32,
    pub internal: bool,
    pub ingress: bool,
    /// The MTU between nodes, if the user set one.
    #[serde(deserialize_with = "format::since_2")]
    pub mtu: Option<u16>,
    /// Whether traffic between nodes is encrypted. If encryption is required but impossible, the traffic is dropped.
    #[serde(deserialize_with = "format::since_5")]
    pub encrypted: bool,
    pub services: Vec<NetworkService>,
    /// All containers that have an address in this network, sorted by address.
    pub endpoints: Vec<NetworkEndpoint>,
}

/// A service as seen in one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkService {
    pub id: ServiceId,
    pub name: String,
    pub aliases: Vec<String>,
    /// The service's virtual IP address. It is `None` with DNS round robin, where the service name resolves to the backends.
    pub virtual_ip: Option<Ipv4Addr>,
    /// Tasks that take new connections: running, healthy, and not about to stop.
    pub backends: Vec<Ipv4Addr>,
    /// Published ports (in the ingress network only).
    pub published: Vec<PublishedPort>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PublishedPort {
    pub protocol: Protocol,
    pub published: u16,
    pub target: u16,
}

/// An address in use in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkEndpoint {
    pub addr: Ipv4Addr,
    pub task: TaskId,
    /// The container's name, which resolves to `addr`. It is empty if the node is down and the
    /// leader has given the task up. The other nodes then end the task's flows.
    pub name: String,
    pub node: NodeId,
    /// The hostname from the service's spec, which also resolves to `addr`; empty if the spec has none. For a
    /// standalone container, its other names, separated by spaces.
    #[serde(deserialize_with = "format::since_4")]
    pub hostname: String,
}

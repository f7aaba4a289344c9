//! What the caller wants of the datapath, and what it answers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use shoal_types::{TunnelKey, spec::Ipv4Net};

use crate::{
    ipv6::{Addresses, Prefix},
    netlink::{KernelError, Net},
    subnet6::Subnet6,
};

/// One network as it should be on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkState {
    /// 1 to 64 letters, digits, `-`, `_` and `.`; names the pinned namespace.
    pub id: String,
    /// What people call it. Any name in `names` may be asked for with this behind it, as in `web.back`.
    pub name: String,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// No way out: no published ports, no forwarding of names, and no uplink but for `host_access`.
    pub internal: bool,
    /// The network that published ports of services go through; has an uplink in any case. Only
    /// here published ports lead to backends on other nodes.
    pub ingress: bool,
    /// Bytes that packets between nodes may have, instead of what the interface to them takes; containers get what
    /// VXLAN leaves of it, also while there are no other nodes.
    pub mtu: Option<u16>,
    /// Containers have an IPv6 address each, too, so that published ports answer clients of IPv6;
    /// names and vips stay of IPv4. Without effect where the host has no IPv6, where no way leads
    /// out, and where the MTU is below 1280.
    pub ipv6: bool,
    /// What those addresses are of, instead of following from those of IPv4. Then names lead to them as well, and containers
    /// have them without a way out, too.
    pub subnet6: Option<Subnet6>,
    /// The host reaches the network's containers by their addresses, and the gateway's address leads to the host, which sees
    /// them by their own addresses: for networks that belong to this node alone.
    pub host_access: bool,
    /// Containers of this node do not reach each other.
    pub isolates: bool,
    pub vips: Vec<Vip>,
    pub published: Vec<Published>,
    /// Names that mean the same to all of the network's containers. Case does not matter.
    pub names: BTreeMap<String, Vec<Ipv4Addr>>,
    /// Names that several groups of containers may each have for something of their own, such as `db`. They come
    /// before `names`.
    pub group_names: BTreeMap<String, Vec<GroupName>>,
    /// The way to the network's containers on other nodes; `None` when there are no other nodes.
    pub overlay: Option<Overlay>,
}

impl NetworkState {
    /// There is an interface between the network and the host.
    pub(crate) fn has_uplink(&self) -> bool {
        self.has_way_out() || self.host_access
    }

    /// Packets get further than to the host, and published ports lead in.
    pub(crate) fn has_way_out(&self) -> bool {
        self.ingress || !self.internal
    }

    /// The containers' addresses of IPv6, if they have any.
    pub(crate) fn v6(&self) -> Option<Addresses<'_>> {
        let own = self.subnet6.as_ref().map(Addresses::Own);
        let addresses = || own.unwrap_or_else(|| Addresses::Following(Prefix::of(&self.id)));
        self.ipv6.then(addresses)
    }

    /// IPv6 gets further than to the network's own containers.
    pub(crate) fn has_way_out6(&self) -> bool {
        self.ipv6 && self.has_way_out()
    }

    /// The subnet whose addresses the host routes to.
    pub(crate) fn access6(&self) -> Option<&Subnet6> {
        let own = self.subnet6.as_ref().filter(|own| own.host_access);
        own.filter(|_| self.has_way_out6())
    }

    /// The overlay, if there is anybody at its other end.
    pub(crate) fn tunnel(&self) -> Option<&Overlay> {
        self.overlay
            .as_ref()
            .filter(|overlay| !overlay.peers.is_empty())
    }

    /// Nothing passes between nodes in the clear.
    pub(crate) fn is_sealed(&self) -> bool {
        let overlay = self.overlay.as_ref();
        overlay.is_some_and(|overlay| overlay.keys.is_some())
    }

    /// Whether connections may enter by one node and be answered on another.
    pub(crate) fn is_mesh(&self) -> bool {
        self.ingress && self.tunnel().is_some()
    }
}

/// What a name means within a group of containers. To a container of the group this comes before what the name means in any
/// other group, in whichever of the container's networks either is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupName {
    /// As in [`ContainerEndpoints::group`].
    pub group: Arc<str>,
    /// Empty: the name exists and leads nowhere for now, not even to what it means in other groups.
    pub addrs: Vec<Ipv4Addr>,
}

/// How the nodes of a network reach each other: VXLAN (RFC 7348) without learning or flooding.
///
/// The set of every node names the same `vni` and `port`, and every node knows each other's
/// `local` address as one of its `peers`. Encrypted packets (`keys`) are received at the port after `port`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overlay {
    /// Tells the networks of a cluster apart on the wire; 1 to 2^24 - 1, and no other network's.
    pub vni: u32,
    /// UDP port that every node receives at.
    pub port: u16,
    /// This node's address, as the others know it.
    pub local: IpAddr,
    /// The addresses of all other nodes, of the same version. While it is empty no tunnel is made,
    /// but interfaces are already small enough for one.
    pub peers: BTreeSet<IpAddr>,
    /// The network's addresses that are on other nodes: at which of the peers each is.
    pub remote: BTreeMap<Ipv4Addr, IpAddr>,
    /// Peers that do not answer for now, as [`Datapath::silent_nodes`](crate::Datapath::silent_nodes) tells. What
    /// has been sent there and not answered yet counts as new with its next packet, and so goes to one of the
    /// backends that a vip has by then.
    pub silent: BTreeSet<IpAddr>,
    /// By which each of the peers is known where what passes is encrypted; `None`: it passes in the clear.
    pub keys: Option<BTreeMap<IpAddr, TunnelKey>>,
}

/// A virtual address whose connections are spread over the backends. It has no ports: whatever
/// reaches it, of any protocol, goes to the same port of a backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vip {
    pub addr: Ipv4Addr,
    /// The order does not matter. Empty: connections are refused at once.
    pub backends: Vec<Ipv4Addr>,
}

/// A port of the host that leads into the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Published {
    pub protocol: Protocol,
    /// Only connections to this address of the host; `None` and :: for all of them, and 0.0.0.0 for all of IPv4.
    pub host_ip: Option<IpAddr>,
    pub port: u16,
    pub to: PublishedTarget,
}

/// Transport protocol, by its IP protocol number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishedTarget {
    /// A virtual address of the same network.
    Vip { addr: Ipv4Addr, port: u16 },
    /// One container of the same network.
    Container { addr: Ipv4Addr, port: u16 },
}

impl Published {
    /// The single address that it is published at.
    pub(crate) fn one_address(&self) -> Option<IpAddr> {
        self.host_ip.filter(|ip| !ip.is_unspecified())
    }
}

impl fmt::Display for Published {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host_ip {
            Some(ip) => write!(f, "{}/{}", SocketAddr::from((ip, self.port)), self.protocol),
            None => write!(f, "{}/{}", self.port, self.protocol),
        }
    }
}

/// All networks a container is attached to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ContainerEndpoints {
    /// The container's own id. An address belongs to the container that was attached to it last;
    /// another's [`detach`](crate::Datapath::detach) leaves it alone.
    pub owner: String,
    /// That of the ingress network gives the default route, otherwise the first of a network with a way out. The name
    /// server is asked by the first.
    pub endpoints: Vec<Endpoint>,
    /// Whose names the container means first; the empty group is one like any other.
    pub group: Arc<str>,
    /// The networks in the order in which names are looked for, where it is not that of `endpoints`.
    pub search: Vec<String>,
    /// Names that only this container can look up, such as links. Case does not matter.
    pub names: BTreeMap<String, Vec<Ipv4Addr>>,
    /// Name servers of this container instead of the daemon's.
    pub dns: Option<Vec<SocketAddr>>,
}

/// The container's place in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// [`NetworkState::id`].
    pub network: String,
    pub addr: Ipv4Addr,
    /// Tells the container's networks apart for as long as it lives: its interface is `eth<number>`, and its routing table
    /// follows from it. Connecting and disconnecting others does not change it.
    pub number: u32,
    /// Instead of the one that follows from the address.
    pub mac: Option<[u8; 6]>,
    /// Instead of `eth<number>`.
    pub interface: Option<String>,
}

/// Part of a desired set that could not be applied. The rest was.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("network {network}: {reason}")]
    Refused { network: String, reason: Refusal },
    #[error("network {network}: {doing}")]
    Network {
        network: String,
        doing: &'static str,
        #[source]
        source: KernelError,
    },
    #[error("host: {doing}")]
    Host {
        doing: &'static str,
        #[source]
        source: KernelError,
    },
    #[error("network {network}: the uplink pool {pool} has no free address pair")]
    PoolExhausted { network: String, pool: Ipv4Net },
    #[error("the datapath has been closed")]
    Closed,
}

/// What is wrong with a desired object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the id must be 1 to 64 letters, digits, '-', '_' and '.', and not start with '.'")]
    Id,
    #[error("duplicate network id")]
    DuplicateNetwork,
    #[error("subnet {0} must have a prefix length of 8 to 30")]
    Subnet(Ipv4Net),
    #[error("subnet {0} overlaps the uplink pool {1}")]
    SubnetInPool(Ipv4Net, Ipv4Net),
    #[error("gateway {gateway} is not a host address of subnet {subnet}")]
    Gateway { gateway: Ipv4Addr, subnet: Ipv4Net },
    #[error(
        "the host cannot reach containers by IP address, because subnet {subnet} overlaps the host's route to {other}; use another subnet"
    )]
    SubnetInUse { subnet: Net, other: Net },
    #[error(
        "the host cannot reach containers by IP address, because subnet {subnet} overlaps the subnet of network {by}; use another subnet"
    )]
    SubnetTaken { subnet: Net, by: String },
    #[error("the host can reach containers by IP address only in local networks")]
    AccessBetweenNodes,
    #[error("vip {addr} is not a host address of subnet {subnet}, or is the gateway")]
    VipAddress { addr: Ipv4Addr, subnet: Ipv4Net },
    #[error("vip {0} is given twice")]
    DuplicateVip(Ipv4Addr),
    #[error(
        "backend {backend} of vip {vip} is not a host address of subnet {subnet}, or is the gateway or a vip"
    )]
    Backend {
        vip: Ipv4Addr,
        backend: Ipv4Addr,
        subnet: Ipv4Net,
    },
    #[error("published port {0}: port 0 cannot be published")]
    PortZero(String),
    #[error("published port {0}: the network is internal")]
    PublishedInternal(String),
    #[error("published port {port}: already published by network {by}")]
    PortTaken { port: String, by: String },
    #[error("published port {port}: {addr} is not a vip of the network")]
    NoSuchVip { port: String, addr: Ipv4Addr },
    #[error("published port {port}: {addr} is not a host address of subnet {subnet}")]
    Target {
        port: String,
        addr: Ipv4Addr,
        subnet: Ipv4Net,
    },
    #[error("published port {0}: no free port is left in the network's namespace")]
    PortsExhausted(String),
    #[error(
        "published port {port}: {addr} is on another node, and the network is not the ingress network"
    )]
    PortElsewhere { port: String, addr: Ipv4Addr },
    #[error("vni {0} must be 1 to 16777215")]
    Vni(u32),
    #[error("vni {vni} is already used by network {by}")]
    VniTaken { vni: u32, by: String },
    #[error("the port of the overlay must not be 0")]
    OverlayPort,
    #[error("{0} cannot be the address of a node")]
    NodeAddress(IpAddr),
    #[error(
        "node {node} cannot be reached from this node's address {local}: use the same IP version for the data path addresses of all nodes"
    )]
    NodeVersion { node: IpAddr, local: IpAddr },
    #[error(
        "the node addresses {0} and {1} map to the same 28-bit tunnel identifier: change the address of one node"
    )]
    NodesAlike(IpAddr, IpAddr),
    #[error(
        "a node has the address {0}, which is the network's gateway: give the network another subnet or gateway"
    )]
    NodeIsGateway(IpAddr),
    #[error("another node advertises this node's address {0}")]
    NodeIsThis(IpAddr),
    #[error("address {addr} is assigned to node {node}, which is not a peer")]
    UnknownPeer { addr: Ipv4Addr, node: IpAddr },
    #[error(
        "address {addr} on another node is not a host address of subnet {subnet}, or is the gateway or a vip"
    )]
    Remote { addr: Ipv4Addr, subnet: Ipv4Net },
}

/// A container could not be attached.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error("network {0} is not on this node")]
    UnknownNetwork(String),
    #[error("network {0} is given twice")]
    DuplicateNetwork(String),
    #[error(
        "address {addr} is not a host address of network {network} ({subnet}), or is its gateway or a vip"
    )]
    Address {
        network: String,
        addr: Ipv4Addr,
        subnet: Ipv4Net,
    },
    #[error(
        "interface eth{number} for network {network}: the number is too large or used by another network"
    )]
    Number { network: String, number: u32 },
    #[error("the container already has an interface named {name}: choose another name")]
    InterfaceTaken { name: String },
    #[error("MAC address {mac} for network {network} is not a unicast address")]
    Mac { network: String, mac: String },
    #[error("attach {addr} to network {network}: {doing}")]
    Kernel {
        network: String,
        addr: Ipv4Addr,
        doing: &'static str,
        #[source]
        source: KernelError,
    },
    #[error("open the container's namespace")]
    Namespace(#[source] KernelError),
    #[error("the datapath has been closed")]
    Closed,
}

/// Something in the kernel that is not as desired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference {
    /// The network, or `None` for the host's namespace.
    pub network: Option<String>,
    /// What differs, as a sentence.
    pub what: String,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.network {
            Some(network) => write!(f, "network {network}: {}", self.what),
            None => write!(f, "host: {}", self.what),
        }
    }
}

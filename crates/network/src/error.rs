//! The errors of applying networks and attaching containers.

use std::net::{IpAddr, Ipv4Addr};

use shoal_types::spec::Ipv4Net;

use crate::netlink::{KernelError, Net};

/// A part of a desired set that could not be applied. The other parts were applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("network {network}: {reason}")]
    Refused { network: String, reason: Refusal },
    #[error("network {network}: failed to {doing}")]
    Network {
        network: String,
        doing: &'static str,
        #[source]
        source: KernelError,
    },
    #[error("host: failed to {doing}")]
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

impl ApplyError {
    /// Returns a function that wraps the error of a step in the host's namespace.
    pub(crate) fn host(doing: &'static str) -> impl Fn(KernelError) -> Self {
        move |source| Self::Host { doing, source }
    }

    /// Returns a function that wraps the error of a step for the network `id`.
    pub(crate) fn network(id: &str, doing: &'static str) -> impl Fn(KernelError) -> Self + Copy {
        move |source| Self::Network {
            network: id.to_owned(),
            doing,
            source,
        }
    }
}

/// The reason why a desired object is invalid.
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
    #[error("virtual IP {addr} is not a host address of subnet {subnet}, or is the gateway")]
    VipAddress { addr: Ipv4Addr, subnet: Ipv4Net },
    #[error("duplicate virtual IP {0}")]
    DuplicateVip(Ipv4Addr),
    #[error(
        "backend {backend} of virtual IP {vip} is not a host address of subnet {subnet}, or is the gateway or a virtual IP"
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
    #[error("published port {port}: {addr} is not a virtual IP of the network")]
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
    #[error("VXLAN ID {0} must be between 1 and 16777215")]
    Vni(u32),
    #[error("VXLAN ID {vni} is already used by network {by}")]
    VniTaken { vni: u32, by: String },
    #[error("the VXLAN port must not be 0")]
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
        "address {addr} on another node is not a host address of subnet {subnet}, or is the gateway or a virtual IP"
    )]
    Remote { addr: Ipv4Addr, subnet: Ipv4Net },
}

/// A container could not be attached.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    #[error("network {0} is not on this node")]
    UnknownNetwork(String),
    #[error("network {0} is listed more than once")]
    DuplicateNetwork(String),
    #[error(
        "address {addr} is not a host address of network {network} ({subnet}), or is its gateway or a virtual IP"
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
    #[error("network {0} has 1,023 containers, the limit of a Linux bridge: use another network")]
    BridgeFull(String),
    #[error("MAC address {mac} for network {network} is not a unicast address")]
    Mac { network: String, mac: String },
    #[error("cannot attach {addr} to network {network}: failed to {doing}")]
    Kernel {
        network: String,
        addr: Ipv4Addr,
        doing: &'static str,
        #[source]
        source: KernelError,
    },
    #[error("cannot attach to network {network}: {reason}")]
    Unsupported {
        network: String,
        reason: &'static str,
    },
    #[error("cannot attach to network {network}")]
    Parent {
        network: String,
        #[source]
        source: ParentError,
    },
    #[error(
        "cannot attach to network {network}: failed to create an interface on its parent; the parent must be an Ethernet interface that is not used by a bridge, a bond, another driver or a passthru container, and the kernel needs the driver's module"
    )]
    Stacking {
        network: String,
        #[source]
        source: KernelError,
    },
    #[error("failed to set the endpoint sysctl {setting}")]
    Sysctl {
        setting: String,
        #[source]
        source: std::io::Error,
    },
    #[error("failed to open the container's network namespace")]
    Namespace(#[source] KernelError),
    #[error("failed to set up DNS in the container")]
    Dns(#[source] KernelError),
    #[error("the datapath has been closed")]
    Closed,
}

impl AttachError {
    /// Returns whether the request or the host must change before another attempt can succeed.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::InterfaceTaken { .. }
                | Self::BridgeFull(_)
                | Self::Unsupported { .. }
                | Self::Parent { .. }
                | Self::Stacking { .. }
                | Self::Sysctl { .. }
        )
    }
}

/// The parent interface of a `macvlan` or `ipvlan` network is unusable.
#[derive(Debug, thiserror::Error)]
pub enum ParentError {
    #[error(
        "the parent interface {0} was not found on the host: use an interface that `ip link` lists, or a VLAN of one, such as eth0.10"
    )]
    Missing(String),
    #[error("failed to set up the parent interface")]
    Kernel(#[from] KernelError),
}

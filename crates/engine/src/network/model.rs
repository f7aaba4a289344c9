//! The descriptions of networks and their members.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde::{Deserialize, Serialize};
use shoal_types::{ContainerId, Timestamp, spec::Ipv4Net};

use super::pool6::{NewPool6, Pool6};
use crate::blueprint::PortBinding;

/// The default network. As in Docker, its containers cannot resolve each other's names.
pub const BRIDGE: &str = "bridge";

/// A network that exists only on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNetwork {
    /// The network's ID, which has 64 hexadecimal digits.
    pub id: String,
    pub name: String,
    pub created: Timestamp,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// The part of the subnet from which addresses are allocated.
    pub range: Option<Ipv4Net>,
    #[serde(default)]
    pub v6: Option<Pool6>,
    /// Reserved addresses (`--aux-address`), by name.
    #[serde(default)]
    pub set_aside: BTreeMap<String, IpAddr>,
    pub internal: bool,
    pub attachable: bool,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
    /// IPAM driver options. They have no effect, and are kept for `inspect`.
    #[serde(default)]
    pub ipam_options: Option<BTreeMap<String, String>>,
}

/// A request to create a local network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewNetwork {
    pub name: String,
    pub subnet: Option<Ipv4Net>,
    pub gateway: Option<Ipv4Addr>,
    pub range: Option<Ipv4Net>,
    pub v6: Option<NewPool6>,
    pub set_aside: BTreeMap<String, IpAddr>,
    pub internal: bool,
    pub attachable: bool,
    pub labels: BTreeMap<String, String>,
    pub options: BTreeMap<String, String>,
    pub ipam_options: Option<BTreeMap<String, String>>,
}

/// A running container in one of the node's networks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub container: ContainerId,
    /// The container's IPv6 address. This holds the requested address until one has been allocated.
    pub addr6: Option<Ipv6Addr>,
    /// The container's DNS names in the network.
    pub names: Vec<String>,
    /// The published ports. If a container is in several networks, they are set for only one of those networks.
    pub ports: Vec<PortBinding>,
}

/// A local or swarm network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownNetwork {
    pub name: String,
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    pub v6: Option<Pool6>,
    pub internal: bool,
}

impl KnownNetwork {
    /// Returns the IPv6 address that a swarm network derives from a container's IPv4 address.
    pub fn derived_addr6(&self, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        self.v6.as_ref()?.subnet.counterpart(self.subnet, addr)
    }
}

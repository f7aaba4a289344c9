//! The descriptions of networks and their members.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde::{Deserialize, Serialize};
use shoal_types::{
    ContainerId, Timestamp,
    spec::{Cidr, Ipam, Ipv4Net, Lan, LanDriver},
};

use super::{
    addresses,
    pool6::{NewPool6, Pool6},
};
use crate::blueprint::PortBinding;

/// The default network. As in Docker, its containers cannot resolve each other's names.
pub const BRIDGE: &str = "bridge";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalDriver {
    #[default]
    Bridge,
    Lan(LanDriver),
    /// The network has no containers, and only holds settings for other networks.
    ConfigOnly,
}

impl LocalDriver {
    /// Returns Docker's name for the driver.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Lan(driver) => driver.name(),
            Self::ConfigOnly => "null",
        }
    }
}

/// One IPv4 subnet of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// The part of the subnet from which addresses are allocated.
    pub range: Option<Ipv4Net>,
}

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
    #[serde(default)]
    pub driver: LocalDriver,
    /// The subnets after the first of each IP version. A bridge has none.
    #[serde(default)]
    pub secondary: Vec<Pool>,
    #[serde(default)]
    pub secondary6: Vec<Pool6>,
    /// The name of the configuration-only network that the settings were copied from, or empty.
    #[serde(default)]
    pub config_from: String,
}

impl LocalNetwork {
    /// Returns the IPv4 subnets, in the order in which they are used.
    pub fn pools(&self) -> impl Iterator<Item = Pool> {
        let first = Pool {
            subnet: self.subnet,
            gateway: self.gateway,
            range: self.range,
        };
        std::iter::once(first).chain(self.secondary.iter().copied())
    }

    pub fn pools6(&self) -> impl Iterator<Item = &Pool6> {
        self.v6.iter().chain(&self.secondary6)
    }

    /// Whether the address is a host address of one of the subnets.
    pub fn contains(&self, addr: Ipv4Addr) -> bool {
        self.pools()
            .any(|pool| addresses::is_host(pool.subnet, addr))
    }

    /// Whether the address is a gateway or an auxiliary address.
    pub fn reserves(&self, addr: Ipv4Addr) -> bool {
        self.pools().any(|pool| pool.gateway == addr)
            || self.set_aside.values().any(|other| *other == addr)
    }

    /// Returns the lowest free address in the first subnet that has one.
    pub fn free_address(&self, is_taken: impl Fn(Ipv4Addr) -> bool) -> Option<Ipv4Addr> {
        let is_taken = |addr| self.reserves(addr) || is_taken(addr);
        self.pools()
            .find_map(|pool| addresses::free(pool.subnet, pool.range, is_taken))
    }

    /// Returns the settings of a `macvlan` or `ipvlan` network.
    pub fn lan(&self) -> Option<Lan> {
        match self.driver {
            LocalDriver::Lan(driver) => self.lan_for(driver),
            LocalDriver::Bridge | LocalDriver::ConfigOnly => None,
        }
    }

    /// Interprets the options and subnets for `driver`. The options were checked when the network was created.
    pub fn lan_for(&self, driver: LanDriver) -> Option<Lan> {
        let v4 = self.secondary.iter().map(|pool| Cidr {
            addr: pool.gateway.into(),
            prefix: pool.subnet.prefix(),
        });
        let v6 = self.secondary6.iter().map(Pool6::gateway_with_prefix);
        Some(Lan {
            secondary_gateways: v4.chain(v6).collect(),
            ..Lan::parse(driver, &self.options).ok()?
        })
    }

    /// Whether the containers have no route out of the network. That includes a LAN driver without a parent interface.
    pub(super) fn is_internal(&self) -> bool {
        self.internal || self.lan().is_some_and(|lan| lan.parent.is_none())
    }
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
    pub driver: LocalDriver,
    pub secondary: Vec<Ipam>,
    pub secondary6: Vec<NewPool6>,
    /// The configuration-only network that provides the subnets and options, or empty.
    pub config_from: String,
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
    /// Set if the driver is `macvlan` or `ipvlan`.
    pub lan: Option<Lan>,
}

impl KnownNetwork {
    /// Returns the IPv6 address that a swarm network derives from a container's IPv4 address.
    pub fn derived_addr6(&self, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        self.v6.as_ref()?.subnet.counterpart(self.subnet, addr)
    }
}

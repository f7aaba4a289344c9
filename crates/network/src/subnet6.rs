//! IPv6 subnets, and the containers' addresses in them.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

use serde::{Deserialize, Serialize};
use shoal_types::spec::{Ipv4Net, Ipv6Net};

/// The IPv6 subnet of a network that was created with `--ipv6`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet6 {
    pub subnet: Ipv6Net,
    pub gateway: Ipv6Addr,
    /// Whether the host has a route to this subnet. Has no effect on an internal routed network.
    pub host_access: bool,
    pub addrs: Addresses6,
}

/// Maps the IPv4 addresses of a network's containers and VIPs to their IPv6 addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Addresses6 {
    Listed(BTreeMap<Ipv4Addr, Ipv6Addr>),
    /// Each IPv6 address has the offset that its IPv4 address has in this subnet.
    Offset(Ipv4Net),
}

impl Subnet6 {
    /// Returns the IPv6 address of the container or VIP that has this IPv4 address.
    pub(crate) fn of(&self, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        match &self.addrs {
            Addresses6::Listed(addrs) => addrs.get(&addr).copied(),
            Addresses6::Offset(subnet) => self.subnet.counterpart(*subnet, addr),
        }
    }

    /// The inverse of [`Self::of`].
    pub(crate) fn v4_of(&self, addr: Ipv6Addr) -> Option<Ipv4Addr> {
        match &self.addrs {
            Addresses6::Listed(addrs) => addrs
                .iter()
                .find_map(|(v4, v6)| (*v6 == addr).then_some(*v4)),
            Addresses6::Offset(subnet) => self.subnet.counterpart_v4(*subnet, addr),
        }
    }
}

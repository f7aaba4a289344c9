//! IPv6 subnets, and the containers' addresses in them.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

use shoal_types::spec::Ipv6Net;

/// The IPv6 subnet of a local network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subnet6 {
    pub subnet: Ipv6Net,
    pub gateway: Ipv6Addr,
    /// Like [`NetworkState::host_access`](crate::NetworkState::host_access), for this subnet. Has no effect on internal
    /// networks.
    pub host_access: bool,
    /// Maps each container's IPv4 address to its IPv6 address.
    pub addrs: BTreeMap<Ipv4Addr, Ipv6Addr>,
}

//! The MTUs of containers and tunnels, derived from those of the host's interfaces.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
};

use crate::{
    encrypted, ipv6,
    model::{Driver, NetworkState},
    netlink::header_bytes,
};

/// The size of the Ethernet, VXLAN and UDP headers, without the IP header.
const OVERHEAD: u32 = 14 + 8 + 8;

/// The smallest packet that IPv4 carries in one piece (RFC 791).
const LEAST_MTU: u32 = 68;

/// The assumed path MTU of a node behind NAT. Home links are often narrower than their LAN, and
/// report no ICMP errors. This fits `PPPoE` and DS-Lite, and leaves containers enough for IPv6.
const BEHIND_NAT: u32 = 1420;

/// Returns the limit that NAT sets for the packets of `node`.
fn nat_limit(state: &NetworkState, node: IpAddr) -> u32 {
    match &state.overlay {
        Some(overlay) if overlay.behind_nat.contains(&node) => BEHIND_NAT,
        _ => u32::MAX,
    }
}

/// Returns the MTU inside the tunnel, for an underlay MTU of `underlay` and this address's IP version.
fn mtu(underlay: u32, local: IpAddr) -> u32 {
    let overhead = OVERHEAD + header_bytes(local);
    underlay.saturating_sub(overhead).max(LEAST_MTU)
}

/// Returns the MTU of `state`'s containers for an underlay MTU of `width`.
fn inside(state: &NetworkState, width: u32, local: IpAddr) -> u32 {
    if state.is_encrypted() {
        mtu(encrypted::mtu(width, local), local)
    } else {
        mtu(width, local)
    }
}

/// The MTUs of the host's interfaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mtu {
    /// The MTU of the default route's interface.
    pub(crate) out: u32,
    /// The MTU of the interface that has each address.
    pub(crate) at: BTreeMap<IpAddr, u32>,
    /// The path MTU to each node for which it is lower than the interface's MTU.
    pub(crate) narrow: BTreeMap<IpAddr, u32>,
}

impl Mtu {
    /// Returns the MTU for the containers of `state`.
    pub(crate) fn of(&self, state: &NetworkState) -> u32 {
        let local = state.overlay.as_ref().map(|overlay| overlay.local);
        let is_overlay = matches!(state.driver, Driver::Overlay | Driver::Ingress);
        match (state.mtu, local) {
            (Some(told), _) if !is_overlay => u32::from(told).max(LEAST_MTU),
            (Some(told), local) => {
                let local = local.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
                inside(state, nat_limit(state, local).min(told.into()), local)
            }
            (None, Some(local)) => {
                inside(state, nat_limit(state, local).min(self.width(local)), local)
            }
            (None, None) => self.out,
        }
    }

    /// Returns the MTU of the interface that has the node's address `local`.
    pub(crate) fn width(&self, local: IpAddr) -> u32 {
        *self.at.get(&local).unwrap_or(&self.out)
    }

    /// Returns the MTU for packets to containers on `node`, if it is below the containers' own MTU.
    pub(crate) fn towards(&self, state: &NetworkState, node: IpAddr) -> Option<u32> {
        let probed = self.narrow.get(&node).copied().unwrap_or(u32::MAX);
        let carried = inside(state, nat_limit(state, node).min(probed), node);
        (carried < self.of(state)).then_some(carried)
    }

    /// Whether `state`'s containers can have IPv6.
    pub(crate) fn can_ipv6(&self, state: &NetworkState) -> bool {
        ipv6::host_has_ipv6() && self.of(state) >= ipv6::LEAST_MTU
    }
}

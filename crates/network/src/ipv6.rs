//! IPv6 addresses of networks. Unless a network has its own IPv6 subnet, each IPv6 address is derived from an IPv4 address.
//!
//! ```text
//!   fdxx:xxxx:xxxx:xxxx::10.0.1.5     the container 10.0.1.5 of a network; x is a hash of its id
//!   fdxx:xxxx:xxxx:xxxx::100.64.0.3   the end of an uplink; x is a hash of the instance
//!   fe80::192.0.2.7                   another node, as a next hop
//! ```
//!
//! These are unique local addresses (RFC 4193). Every node computes them itself, and they are never visible outside the
//! cluster.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::LazyLock,
};

use shoal_types::spec::{Ipv4Net, Ipv6Net};

use crate::{
    hash::{fnv32, fnv64},
    netlink::Net,
    subnet6::Subnet6,
    sys,
};

/// The minimum MTU of an IPv6 link (RFC 8200). The kernel disables IPv6 on links with a smaller MTU.
pub(crate) const LEAST_MTU: u32 = 1280;
/// The length of the prefix that precedes the embedded IPv4 address.
const PREFIX: u8 = 96;

static HOST_HAS_IPV6: LazyLock<bool> = LazyLock::new(|| {
    ["all", "default"].iter().all(|of| {
        let disabled = sys::sysctl(&format!("ipv6/conf/{of}/disable_ipv6"));
        disabled.is_ok_and(|disabled| disabled == "0")
    })
});

/// Returns whether the host has IPv6 and enables it on new interfaces. The first call must come from a thread in the host's
/// namespace; its result is cached for the life of the process.
pub fn host_has_ipv6() -> bool {
    *HOST_HAS_IPV6
}

/// The upper 64 bits of an IPv6 address. The last four bytes of such an address are an IPv4 address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Prefix(u64);

impl Prefix {
    /// Derives a prefix from a name, deterministically.
    pub(crate) fn of(name: &str) -> Self {
        Self(0xfd << 56 | fnv64(name.as_bytes()) >> 8)
    }

    /// Returns the subnet of all addresses with this prefix.
    pub(crate) fn subnet(self) -> Ipv6Net {
        let first = self.addr(Ipv4Addr::UNSPECIFIED);
        Ipv6Net::containing(first, 64).expect("64 bits are few enough")
    }

    pub(crate) fn addr(self, addr: Ipv4Addr) -> Ipv6Addr {
        Ipv6Addr::from(u128::from(self.0) << 64 | u128::from(u32::from(addr)))
    }

    pub(crate) fn net(self, net: Ipv4Net) -> Net {
        Net {
            addr: self.addr(net.addr()).into(),
            prefix: PREFIX + net.prefix(),
        }
    }
}

/// Maps a container's IPv4 address to its IPv6 address.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Addresses<'a> {
    Following(Prefix),
    Own(&'a Subnet6),
}

impl Addresses<'_> {
    pub(crate) fn of(self, container: Ipv4Addr) -> Option<Ipv6Addr> {
        match self {
            Self::Following(prefix) => Some(prefix.addr(container)),
            Self::Own(own) => own.of(container),
        }
    }

    /// The inverse of [`Self::of`].
    pub(crate) fn v4_of(self, addr: Ipv6Addr) -> Option<Ipv4Addr> {
        match self {
            Self::Following(prefix) => {
                let [.., a, b, c, d] = addr.octets();
                Some(Ipv4Addr::new(a, b, c, d)).filter(|v4| prefix.addr(*v4) == addr)
            }
            Self::Own(own) => own.v4_of(addr),
        }
    }

    /// Returns the IPv6 gateway of the network with this IPv4 gateway.
    pub(crate) fn gateway(self, gateway: Ipv4Addr) -> Ipv6Addr {
        match self {
            Self::Following(prefix) => prefix.addr(gateway),
            Self::Own(own) => own.gateway,
        }
    }

    pub(crate) fn net(self, subnet: Ipv4Net) -> Net {
        match self {
            Self::Following(prefix) => prefix.net(subnet),
            Self::Own(own) => own.subnet.into(),
        }
    }
}

/// Returns the IPv4 address that represents a node as a next hop and as a connection mark. For an IPv6 node, this is an
/// address in the reserved range 240.0.0.0/4.
pub(crate) fn next_hop(node: IpAddr) -> Ipv4Addr {
    match node {
        IpAddr::V4(addr) => addr,
        IpAddr::V6(addr) => {
            let hash = fnv32(&addr.octets());
            Ipv4Addr::from(0xf << 28 | (hash >> 28 ^ hash) & 0x0fff_ffff)
        }
    }
}

/// Returns the corresponding next hop for IPv6 packets.
pub(crate) fn next_hop_v6(hop: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from(0xfe80 << 112 | u128::from(u32::from(hop)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_generated_ipv6_address_ends_with_the_corresponding_ipv4_address() {
        let net = Prefix::of("net");
        let text = net.addr(Ipv4Addr::new(10, 0, 1, 5)).to_string();
        assert!(
            text.starts_with("fd") && text.ends_with("::a00:105"),
            "{text}"
        );
        assert_ne!(net, Prefix::of("other"));
        let subnet = net.net("10.0.1.0/24".parse().unwrap());
        assert_eq!(subnet.prefix, 120);
        assert!(subnet.contains(net.addr(Ipv4Addr::new(10, 0, 1, 7)).into()));
        assert!(!subnet.contains(net.addr(Ipv4Addr::new(10, 0, 2, 7)).into()));
        let hop = next_hop_v6(Ipv4Addr::new(192, 0, 2, 7));
        assert_eq!(hop, "fe80::192.0.2.7".parse::<Ipv6Addr>().unwrap());
    }

    #[test]
    fn each_ipv6_node_gets_a_unique_ipv4_address_for_routing() {
        let hops: BTreeSet<Ipv4Addr> = (1..=2000_u16)
            .map(|n| next_hop(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, n).into()))
            .collect();
        assert_eq!(hops.len(), 2000);
        assert!(hops.iter().all(|hop| hop.octets()[0] >= 240));
        let v4 = Ipv4Addr::new(192, 0, 2, 7);
        assert_eq!(next_hop(v4.into()), v4);
    }
}

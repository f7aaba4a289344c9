//! IPv4 and IPv6 addresses as they appear in netlink messages.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_types::spec::{Ipv4Net, Ipv6Net};

pub(crate) const AF_INET: u8 = 2;
pub(crate) const AF_INET6: u8 = 10;

/// A subnet of either version: an address whose host bits are zero, and a prefix length.
/// Netlink carries the two as separate fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{addr}/{prefix}")]
pub struct Net {
    pub(crate) addr: IpAddr,
    pub(crate) prefix: u8,
}

impl Net {
    /// Returns the subnet of all addresses of the same IP version as `like`.
    pub(crate) fn everything(like: IpAddr) -> Self {
        let addr = unspecified(family(like));
        Self { addr, prefix: 0 }
    }

    /// Returns the subnet of `prefix` bits that contains `addr`, or `None` if the prefix is longer than the address.
    pub(crate) fn containing(addr: IpAddr, prefix: u8) -> Option<Self> {
        match addr {
            IpAddr::V4(addr) => Ipv4Net::containing(addr, prefix).map(Self::from),
            IpAddr::V6(addr) => Ipv6Net::containing(addr, prefix).map(Self::from),
        }
    }

    /// Returns this subnet if it is IPv4.
    pub(crate) fn v4(self) -> Option<Ipv4Net> {
        match self.addr {
            IpAddr::V4(addr) => Ipv4Net::containing(addr, self.prefix),
            IpAddr::V6(_) => None,
        }
    }

    /// Returns the subnet that contains only this address.
    pub(crate) fn host(addr: impl Into<IpAddr>) -> Self {
        let addr = addr.into();
        let prefix = width(addr);
        Self { addr, prefix }
    }

    pub(crate) fn contains(self, addr: IpAddr) -> bool {
        IpNet::new(self.addr, self.prefix).is_ok_and(|net| net.contains(&addr))
    }

    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.contains(other.addr) || other.contains(self.addr)
    }

    /// Returns whether the subnet contains a single address.
    pub(crate) fn is_host(self) -> bool {
        self.prefix == width(self.addr)
    }
}

impl From<Ipv4Net> for Net {
    fn from(net: Ipv4Net) -> Self {
        Self {
            addr: net.addr().into(),
            prefix: net.prefix(),
        }
    }
}

impl From<Ipv6Net> for Net {
    fn from(net: Ipv6Net) -> Self {
        Self {
            addr: net.addr().into(),
            prefix: net.prefix(),
        }
    }
}

pub(crate) fn family(addr: IpAddr) -> u8 {
    if addr.is_ipv4() { AF_INET } else { AF_INET6 }
}

fn unspecified(family: u8) -> IpAddr {
    if family == AF_INET6 {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

/// Returns the size of the IP header for the IP version of `addr`.
pub(crate) fn header_bytes(addr: IpAddr) -> u32 {
    if addr.is_ipv4() { 20 } else { 40 }
}

/// Returns the number of bits in an address.
pub(crate) fn width(addr: IpAddr) -> u8 {
    if addr.is_ipv4() { 32 } else { 128 }
}

/// Returns the address's bytes in network order.
pub(crate) fn octets(addr: IpAddr) -> Vec<u8> {
    match addr {
        IpAddr::V4(addr) => addr.octets().to_vec(),
        IpAddr::V6(addr) => addr.octets().to_vec(),
    }
}

/// Parses an address. The number of bytes determines its IP version.
pub(crate) fn parse(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .ok()
}

/// Parses an address that the kernel omits when it is zero.
pub(crate) fn parse_or_zero(family: u8, bytes: Option<&[u8]>) -> Option<IpAddr> {
    bytes.map_or_else(|| Some(unspecified(family)), parse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subnet_contains_only_addresses_of_its_own_family() {
        let net = |addr: &str, prefix| Net {
            addr: addr.parse().unwrap(),
            prefix,
        };
        let holds = |net: Net, addr: &str| net.contains(addr.parse().unwrap());
        assert!(holds(net("10.0.1.0", 24), "10.0.1.255"));
        assert!(!holds(net("10.0.1.0", 24), "10.0.2.0"));
        assert!(holds(net("fd00::a00:100", 120), "fd00::10.0.1.7"));
        assert!(!holds(net("fd00::a00:100", 120), "fd00::10.0.2.7"));
        assert!(!holds(net("0.0.0.0", 0), "::1"));
        assert!(holds(
            Net::everything("::1".parse().unwrap()),
            "2001:db8::1"
        ));
        assert!(holds(Net::host(Ipv4Addr::LOCALHOST), "127.0.0.1"));
        assert!(!holds(Net::host(Ipv4Addr::LOCALHOST), "127.0.0.2"));
    }
}

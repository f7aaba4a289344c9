//! The IPv6 addresses that stand for IPv4 targets: a 64-bit prefix, 16 zero bits, the port, and the IPv4 address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};

use crate::{config::NetworkConfig, ipv6::Prefix, netlink::Net};

/// The TCP and UDP port of the proxy in its namespace.
pub(super) const PORT: u16 = 64;
const PREFIX_LENGTH: u8 = 80;
/// The metadata service of cloud providers. It is never a target, because a network's end of an uplink has an odd address.
const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

/// The addresses of one instance's proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProxyAddresses(u128);

impl ProxyAddresses {
    pub(crate) fn of(config: &NetworkConfig) -> Self {
        Self::named(&config.instance)
    }

    fn named(instance: &str) -> Self {
        let prefix = Prefix::of(&format!("{instance}.proxy"));
        Self(prefix.addr(Ipv4Addr::UNSPECIFIED).to_bits())
    }

    pub(crate) fn net(self) -> Net {
        Net {
            addr: Ipv6Addr::from(self.0).into(),
            prefix: PREFIX_LENGTH,
        }
    }

    /// Returns the host's address on the link to the proxy. It is outside [`Self::net`].
    pub(super) fn host(self) -> Ipv6Addr {
        (self.0 | 1 << (128 - PREFIX_LENGTH) | 1).into()
    }

    /// Returns the address and port at which the proxy relays to `target`.
    pub(crate) fn encode(self, target: SocketAddrV4) -> (Ipv6Addr, u16) {
        let addr = self.0 | u128::from(target.port()) << 32 | u128::from(target.ip().to_bits());
        (addr.into(), PORT)
    }

    /// Returns the target of `addr`, or `None` if it is not an address of the proxy.
    pub(crate) fn target(self, addr: IpAddr) -> Option<SocketAddrV4> {
        match addr {
            IpAddr::V6(v6) if self.net().contains(addr) => decode(v6),
            _ => None,
        }
    }
}

/// Returns the target that an address of the proxy stands for.
///
/// The host's table lets only translated connections reach the proxy. Loopback and metadata addresses are refused as well,
/// so that they stay private even if another program flushes that table.
pub(super) fn decode(addr: Ipv6Addr) -> Option<SocketAddrV4> {
    let [.., high, low, a, b, c, d] = addr.octets();
    let ip = Ipv4Addr::new(a, b, c, d);
    let is_valid = !ip.is_loopback() && !ip.is_unspecified() && ip != METADATA;
    is_valid.then(|| SocketAddrV4::new(ip, u16::from_be_bytes([high, low])))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_proxy_converts_ipv4_addresses_to_ipv6_and_back(instance in "[a-z0-9]{4,8}", rest: [u8; 3], port: u16) {
            let addresses = ProxyAddresses::named(&instance);
            let target = SocketAddrV4::new([172, rest[0], rest[1], rest[2]].into(), port);
            prop_assert_eq!(addresses.target(addresses.encode(target).0.into()), Some(target));
            prop_assert!(!addresses.net().contains(addresses.host().into()));
        }
    }

    #[test]
    fn the_proxy_refuses_loopback_and_cloud_metadata_targets() {
        for target in [
            "127.0.0.1:80",
            "127.9.9.9:80",
            "0.0.0.0:80",
            "169.254.169.254:80",
        ] {
            let (encoded, _) = ProxyAddresses::named("abcd").encode(target.parse().unwrap());
            assert_eq!(decode(encoded), None, "{target}");
        }
    }
}

//! IPv6 subnets.

use std::{
    net::{Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::{
    network::{Ipv4Net, ParseNetError, parse_net},
    stored_net::StoredNet,
};

/// An IPv6 network: an address whose host bits are zero, and a prefix length of 0–128.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Ipv6Net(ipnet::Ipv6Net);

impl Ipv6Net {
    /// Returns the network of `prefix` bits that contains `addr`, or `None` if `prefix` is over 128.
    pub fn containing(addr: Ipv6Addr, prefix: u8) -> Option<Self> {
        let net = ipnet::Ipv6Net::new(addr, prefix).ok()?;
        Some(Self(net.trunc()))
    }

    pub fn addr(self) -> Ipv6Addr {
        self.0.addr()
    }

    pub fn prefix(self) -> u8 {
        self.0.prefix_len()
    }

    /// Returns the address at offset `index`, or `None` if it is outside the network.
    pub fn nth(self, index: u128) -> Option<Ipv6Addr> {
        let addr = u128::from(self.addr()).checked_add(index)?;
        Some(addr.into()).filter(|addr| self.contains(*addr))
    }

    pub fn contains(self, addr: Ipv6Addr) -> bool {
        self.0.contains(&addr)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.addr()) || other.contains(self.addr())
    }

    /// Returns the address that has the same offset in this network as `addr` has in `subnet`. Swarm networks derive all
    /// their IPv6 addresses in this way, so none has to be allocated or stored.
    pub fn counterpart(self, subnet: Ipv4Net, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        let offset = subnet
            .contains(addr)
            .then(|| addr.to_bits() - subnet.addr().to_bits())?;
        self.nth(offset.into())
    }

    /// The inverse of [`Self::counterpart`].
    pub fn counterpart_v4(self, subnet: Ipv4Net, addr: Ipv6Addr) -> Option<Ipv4Addr> {
        let offset = self
            .contains(addr)
            .then(|| addr.to_bits() - self.addr().to_bits())?;
        subnet.nth(offset.try_into().ok()?)
    }
}

impl FromStr for Ipv6Net {
    type Err = ParseNetError;

    fn from_str(text: &str) -> Result<Self, ParseNetError> {
        parse_net(text, 6, |addr, bits| {
            Self::containing(addr, bits).map(|net| (net, net.addr()))
        })
    }
}

impl Serialize for Ipv6Net {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (addr, prefix) = (self.addr(), self.prefix());
        StoredNet { addr, prefix }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Ipv6Net {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredNet { addr, prefix } = StoredNet::deserialize(deserializer)?;
        ipnet::Ipv6Net::new(addr, prefix)
            .map(Self)
            .map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_know_their_addresses() {
        let net = |text: &str| text.parse::<Ipv6Net>().unwrap();
        let addr = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let n = net("fd00:1::/64");
        assert_eq!(n.to_string(), "fd00:1::/64");
        assert_eq!(n.nth(1), Some(addr("fd00:1::1")));
        assert_eq!(n.nth(1 << 64), None);
        assert_eq!(net("ffff::/16").nth(u128::MAX), None);
        assert!(n.contains(addr("fd00:1::ffff:0:0:1")) && !n.contains(addr("fd00:1:0:1::")));
        assert!(net("::/0").overlaps(n) && n.overlaps(net("fd00::/16")));
        assert!(!n.overlaps(net("fd00:1:0:1::/64")));
        assert_eq!(net("::1/128").nth(0), Some(addr("::1")));
    }

    #[test]
    fn counterparts_have_the_same_offset() {
        let v6: Ipv6Net = "fd00:1::/64".parse().unwrap();
        let v4: Ipv4Net = "10.0.2.0/23".parse().unwrap();
        let addr = |text: &str| text.parse::<Ipv6Addr>().unwrap();
        let inside = Ipv4Addr::new(10, 0, 3, 5);
        assert_eq!(v6.counterpart(v4, inside), Some(addr("fd00:1::105")));
        assert_eq!(v6.counterpart_v4(v4, addr("fd00:1::105")), Some(inside));
        assert_eq!(v6.counterpart(v4, Ipv4Addr::new(10, 0, 1, 5)), None);
        for outside in ["fd00:1::200", "fd00::5", "fd00:1::1:0:0:5"] {
            assert_eq!(v6.counterpart_v4(v4, addr(outside)), None, "{outside}");
        }
    }

    #[test]
    fn bad_networks_are_refused_with_the_reason() {
        for text in [
            "",
            "fd00::",
            "fd00::/129",
            "fd00:/64",
            "fd00::/x",
            "10.0.0.0/8",
        ] {
            assert!(text.parse::<Ipv6Net>().is_err(), "{text}");
        }
        assert_eq!(
            "fd00::1/64".parse::<Ipv6Net>().unwrap_err().to_string(),
            "\"fd00::1/64\" is not an IPv6 network: the address has host bits set; it should be fd00::/64"
        );
    }
}

//! The spec of a network, and IPv4 subnets.

use std::{collections::BTreeMap, net::Ipv4Addr, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt::Display;

use super::stored_net::StoredNet;
use crate::{extension::NetworkSpecExtensions, format};

/// The desired state of a cluster network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// `overlay`, or `bridge` for the predefined network of that name. Both are routed the same way. Also `macvlan` or
    /// `ipvlan`, whose settings are an extension field.
    pub driver: String,
    pub driver_options: BTreeMap<String, String>,
    /// The network has no route to the outside.
    pub internal: bool,
    /// Containers that are not tasks may join.
    pub attachable: bool,
    /// The one network that published ports go through.
    pub ingress: bool,
    pub ipam: Ipam,
    /// Options of the IPAM driver. They have no effect, and are stored only to be shown.
    #[serde(deserialize_with = "format::since_5")]
    pub ipam_options: Option<BTreeMap<String, String>>,
    /// Addresses that are excluded from allocation (`--aux-address`), by name.
    #[serde(deserialize_with = "format::since_5")]
    pub set_aside: BTreeMap<String, std::net::IpAddr>,
    #[serde(deserialize_with = "format::since_6")]
    pub extensions: NetworkSpecExtensions,
}

impl NetworkSpec {
    /// Docker's option for the VXLAN id.
    pub const VXLAN_IDS: &str = "com.docker.network.driver.overlay.vxlanid_list";

    /// Docker's option for the MTU between nodes, in bytes.
    pub const MTU: &str = "com.docker.network.driver.mtu";

    /// Docker's option that encrypts traffic between nodes.
    pub const ENCRYPTED: &str = "encrypted";

    /// Returns whether each node allocates the network's addresses itself (`--config-from`).
    pub fn is_configured_per_node(&self) -> bool {
        let lan = self.extensions.lan.as_ref();
        lan.is_some_and(|lan| lan.config_from().is_some())
    }

    pub fn sets_aside(&self, addr: Ipv4Addr) -> bool {
        self.set_aside.values().any(|other| *other == addr)
    }

    /// Returns whether traffic between nodes is encrypted. As in Docker, the option needs no value; an explicit false
    /// disables it.
    pub fn is_encrypted(&self) -> bool {
        let value = self.driver_options.get(Self::ENCRYPTED);
        let is_no = |text: &String| matches!(&*text.to_lowercase(), "false" | "f" | "0");
        value.is_some_and(|text| !is_no(text))
    }

    /// Returns the MTU between nodes, if the option is set.
    pub fn mtu(&self) -> Option<u16> {
        let value = self.driver_options.get(Self::MTU);
        value
            .and_then(|text| text.parse().ok())
            .filter(|mtu| *mtu > 0)
    }
}

/// The requested address range. Missing parts are allocated from the cluster's pools.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ipam {
    pub subnet: Option<Ipv4Net>,
    pub gateway: Option<Ipv4Addr>,
    /// The part of `subnet` from which task addresses are allocated.
    pub range: Option<Ipv4Net>,
}

/// An IPv4 network: an address whose host bits are zero, and a prefix length of 0–32.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
pub struct Ipv4Net(ipnet::Ipv4Net);

impl Ipv4Net {
    /// Returns the network of `prefix` bits that contains `addr`, or `None` if `prefix` exceeds 32.
    pub fn containing(addr: Ipv4Addr, prefix: u8) -> Option<Self> {
        let net = ipnet::Ipv4Net::new(addr, prefix).ok()?;
        Some(Self(net.trunc()))
    }

    pub fn addr(self) -> Ipv4Addr {
        self.0.addr()
    }

    pub fn prefix(self) -> u8 {
        self.0.prefix_len()
    }

    /// Whether this stands for any free subnet of its size, as `0.0.0.0/26` does in a request.
    pub fn is_size_only(self) -> bool {
        self.addr().is_unspecified() && self.prefix() > 8
    }

    /// Returns the number of addresses, including the network and broadcast addresses.
    pub fn len(self) -> u64 {
        1 << (32 - u32::from(self.prefix()))
    }

    /// Always false: a network holds at least one address.
    pub fn is_empty(self) -> bool {
        false
    }

    /// Returns the address at offset `index`; `None` if that is outside the network.
    pub fn nth(self, index: u64) -> Option<Ipv4Addr> {
        let offset = u32::try_from(index).ok().filter(|_| index < self.len())?;
        u32::from(self.addr())
            .checked_add(offset)
            .map(Ipv4Addr::from)
    }

    pub fn contains(self, addr: Ipv4Addr) -> bool {
        self.0.contains(&addr)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.addr()) || other.contains(self.addr())
    }
}

/// The text is not a network in CIDR form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an IPv{version} network: {reason}")]
pub struct ParseNetError {
    text: String,
    version: u8,
    reason: String,
}

/// Parses `ADDRESS/PREFIX`. `containing` returns the network around an address, and its first address.
pub(super) fn parse_net<A: FromStr + PartialEq + Copy, N: Display>(
    text: &str,
    version: u8,
    containing: impl Fn(A, u8) -> Option<(N, A)>,
) -> Result<N, ParseNetError> {
    let error = |reason: &str| ParseNetError {
        text: text.to_owned(),
        version,
        reason: reason.to_owned(),
    };
    let (addr, prefix) = text
        .split_once('/')
        .ok_or_else(|| error("expected ADDRESS/PREFIX"))?;
    let addr = addr
        .parse()
        .map_err(|_| error("the address is not valid"))?;
    let net = prefix.parse().ok().and_then(|bits| containing(addr, bits));
    match net.ok_or_else(|| error("the prefix is not a number of bits that the address has"))? {
        (net, first) if first == addr => Ok(net),
        (net, _) => Err(error(&format!(
            "the address has host bits set; it should be {net}"
        ))),
    }
}

impl FromStr for Ipv4Net {
    type Err = ParseNetError;

    fn from_str(text: &str) -> Result<Self, ParseNetError> {
        parse_net(text, 4, |addr, bits| {
            Self::containing(addr, bits).map(|net| (net, net.addr()))
        })
    }
}

impl Serialize for Ipv4Net {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (addr, prefix) = (self.addr(), self.prefix());
        StoredNet { addr, prefix }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Ipv4Net {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredNet { addr, prefix } = StoredNet::deserialize(deserializer)?;
        ipnet::Ipv4Net::new(addr, prefix)
            .map(Self)
            .map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn net(text: &str) -> Ipv4Net {
        text.parse().expect("a valid network")
    }

    #[test]
    fn networks_know_their_addresses() {
        let n = net("10.0.1.0/24");
        assert_eq!(n.to_string(), "10.0.1.0/24");
        assert_eq!(n.nth(1), Some(Ipv4Addr::new(10, 0, 1, 1)));
        assert_eq!(n.nth(256), None);
        assert!(n.contains(Ipv4Addr::new(10, 0, 1, 255)));
        assert!(!n.contains(Ipv4Addr::new(10, 0, 2, 0)));
        assert_eq!(net("0.0.0.0/0").len(), 1 << 32);
        assert_eq!(net("10.0.0.1/32").nth(0), Some(Ipv4Addr::new(10, 0, 0, 1)));
        assert!(net("10.0.0.0/8").overlaps(n) && n.overlaps(net("10.0.0.0/8")));
        assert!(!n.overlaps(net("10.0.2.0/24")));
    }

    #[test]
    fn bad_networks_are_refused_with_the_reason() {
        for text in ["", "10.0.0.0", "10.0.0.0/33", "10.0.0/24", "10.0.0.0/x"] {
            assert!(text.parse::<Ipv4Net>().is_err(), "{text}");
        }
        assert_eq!(
            "10.0.0.1/24".parse::<Ipv4Net>().unwrap_err().to_string(),
            "\"10.0.0.1/24\" is not an IPv4 network: the address has host bits set; it should be 10.0.0.0/24"
        );
    }
}

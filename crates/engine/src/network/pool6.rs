//! IPv6 address pools of local networks.

use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};
use shoal_network::Ipv6Net;
use shoal_types::spec::Cidr;

use super::error::NetworkError;

/// The prefix length of automatically chosen subnets (RFC 4291).
const PREFIX: u8 = 64;
/// The prefix length of the node's unique local range (RFC 4193).
const SITE: u8 = 48;

/// The IPv6 address pool of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool6 {
    pub subnet: Ipv6Net,
    pub gateway: Ipv6Addr,
    /// The part of the subnet from which addresses are allocated.
    pub range: Option<Ipv6Net>,
}

/// A request for an IPv6 pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewPool6 {
    pub subnet: Option<Ipv6Net>,
    pub gateway: Option<Ipv6Addr>,
    pub range: Option<Ipv6Net>,
}

impl NewPool6 {
    /// Fills in the subnet and gateway if they are unset. `uplinks` is the subnet that the datapath reserves in the node's unique
    /// local range, and `used` are the subnets of other networks.
    pub(super) fn decided(self, uplinks: Ipv6Net, used: &[Ipv6Net]) -> Result<Pool6, NetworkError> {
        let subnet = if let Some(subnet) = self.subnet {
            if let Some(other) = used.iter().find(|other| other.overlaps(subnet)) {
                return Err(NetworkError::Overlaps((*other).into()));
            }
            subnet
        } else {
            free_subnet(uplinks, used).ok_or(NetworkError::NoSubnet)?
        };
        let gateway = self.gateway.or_else(|| subnet.nth(1));
        let gateway = gateway.filter(|gateway| is_host(subnet, *gateway));
        let gateway = gateway.ok_or_else(|| {
            NetworkError::Invalid(format!("{subnet} has no room for a gateway and containers"))
        })?;
        Ok(Pool6 {
            subnet,
            gateway,
            range: self.range,
        })
    }
}

impl Pool6 {
    pub fn gateway_with_prefix(&self) -> Cidr {
        Cidr {
            addr: self.gateway.into(),
            prefix: self.subnet.prefix(),
        }
    }

    /// Returns the lowest free address.
    pub(super) fn free(&self, is_taken: impl Fn(Ipv6Addr) -> bool) -> Option<Ipv6Addr> {
        let from = self.range.unwrap_or(self.subnet);
        let mut all = (0..).map_while(|n| from.nth(n));
        all.find(|addr| self.has(*addr) && *addr != self.gateway && !is_taken(*addr))
    }

    /// Whether a container can have this address.
    pub(super) fn has(&self, addr: Ipv6Addr) -> bool {
        is_host(self.subnet, addr)
    }
}

/// The first address of a subnet is the subnet-router anycast address.
fn is_host(subnet: Ipv6Net, addr: Ipv6Addr) -> bool {
    subnet.prefix() <= 126 && subnet.contains(addr) && addr != subnet.addr()
}

fn free_subnet(uplinks: Ipv6Net, used: &[Ipv6Net]) -> Option<Ipv6Net> {
    let site = Ipv6Net::containing(uplinks.addr(), SITE)?;
    let mut all = (0..1_u128 << (PREFIX - SITE)).filter_map(|n| {
        let first = site.nth(n << (128 - u32::from(PREFIX)))?;
        Ipv6Net::containing(first, PREFIX)
    });
    let is_free = |subnet: &Ipv6Net| {
        let mut used = used.iter().chain([&uplinks]);
        !used.any(|other| other.overlaps(*subnet))
    };
    all.find(is_free)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const UPLINKS: &str = "fd12:3456:789a::/64";

    fn net(text: &str) -> Ipv6Net {
        text.parse().expect("a network")
    }

    fn decided(new: NewPool6, used: &[&str]) -> Result<Pool6, String> {
        let used: Vec<_> = used.iter().map(|text| net(text)).collect();
        let decided = new.decided(net(UPLINKS), &used);
        decided.map_err(|error| error.to_string())
    }

    #[test]
    fn subnets_are_of_the_nodes_own_part_and_leave_out_what_is_used() {
        let chosen = |used: &[&str]| decided(NewPool6::default(), used).map(|pool| pool.subnet);
        assert_eq!(chosen(&[]), Ok(net("fd12:3456:789a:1::/64")));
        let used = ["fd12:3456:789a::/63", "fd12:3456:789a:2::5:0/112"];
        assert_eq!(chosen(&used), Ok(net("fd12:3456:789a:3::/64")));
        chosen(&["fd00::/8"]).unwrap_err();
    }

    #[test]
    fn a_subnet_of_the_users_is_taken_as_it_is_or_refused() {
        let new = |subnet| NewPool6 {
            subnet: Some(net(subnet)),
            ..NewPool6::default()
        };
        let pool = decided(new("fd00:1::/64"), &["fd00:2::/64"]).expect("it is free");
        assert_eq!(
            pool.gateway,
            net("fd00:1::/64").nth(1).expect("it has many")
        );
        let error = decided(new("fd00:1::/64"), &["fd00:1::/112"]).unwrap_err();
        assert!(error.contains("fd00:1::/112 is already in use"), "{error}");
        for small in ["fd00::/127", "fd00::1/128"] {
            let error = decided(new(small), &[]).unwrap_err();
            assert!(error.contains("no room"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn an_address_is_free_and_inside(prefix in 120u8..=126, taken in prop::collection::btree_set(0u128..256, 0..80)) {
            let subnet = Ipv6Net::containing(net(UPLINKS).addr(), prefix).expect("a prefix");
            let pool = Pool6 { subnet, gateway: subnet.nth(2).expect("it has four"), range: None };
            let taken: BTreeSet<_> = taken.into_iter().filter_map(|n| subnet.nth(n)).collect();
            let free = pool.free(|addr| taken.contains(&addr));
            let mut all = (1..256).filter_map(|n| subnet.nth(n));
            prop_assert_eq!(free, all.find(|addr| *addr != pool.gateway && !taken.contains(addr)));
        }
    }
}

//! Finds free subnets and addresses.

use std::net::Ipv4Addr;

use shoal_types::spec::Ipv4Net;

use super::error::NetworkError;

/// Docker's pools: the first address and prefix of the range, and the prefix of each network.
const POOLS: [(Ipv4Addr, u8, u8); 5] = [
    (Ipv4Addr::new(172, 17, 0, 0), 16, 16),
    (Ipv4Addr::new(172, 18, 0, 0), 15, 16),
    (Ipv4Addr::new(172, 20, 0, 0), 14, 16),
    (Ipv4Addr::new(172, 24, 0, 0), 13, 16),
    (Ipv4Addr::new(192, 168, 0, 0), 16, 20),
];

/// Returns the first subnet of `pools`, or of Docker's if there are none, that overlaps nothing in `used`.
pub(crate) fn free_subnet(pools: &[AddressPool], used: &[Ipv4Net]) -> Option<Ipv4Net> {
    free_subnet_of_size(pools, used, None)
}

/// Like [`free_subnet`], but the prefix length `size` replaces those of the pools.
pub(super) fn free_subnet_of_size(
    pools: &[AddressPool],
    used: &[Ipv4Net],
    size: Option<u8>,
) -> Option<Ipv4Net> {
    let builtin = POOLS.into_iter().filter(|_| pools.is_empty());
    let builtin = builtin.filter_map(|(first, prefix, size)| {
        let base = Ipv4Net::containing(first, prefix)?;
        Some(AddressPool { base, size })
    });
    pools.iter().copied().chain(builtin).find_map(|pool| {
        let size = Some(size.unwrap_or(pool.size)).filter(|size| *size >= pool.base.prefix())?;
        let mut offset = 0;
        loop {
            let subnet = Ipv4Net::containing(pool.base.nth(offset)?, size)?;
            let Some(other) = used.iter().find(|other| other.overlaps(subnet)) else {
                return Some(subnet);
            };
            // Skips the whole of a larger subnet at once.
            let end = |net: Ipv4Net| u64::from(net.addr().to_bits()) + net.len();
            offset = end(subnet).max(end(*other)) - u64::from(pool.base.addr().to_bits());
        }
    })
}

/// Fails if a subnet that a user chose overlaps one of `networks` or hides a route of the host. Wide routes, such as those of
/// VPNs, may have exceptions.
pub(super) fn check_free(
    chosen: Ipv4Net,
    networks: &[Ipv4Net],
    of_host: &[Ipv4Net],
) -> Result<(), NetworkError> {
    const WIDE: u8 = 16;
    let narrow = of_host
        .iter()
        .filter(|route| route.prefix() >= WIDE.min(chosen.prefix()));
    match networks
        .iter()
        .chain(narrow)
        .find(|other| other.overlaps(chosen))
    {
        Some(other) => Err(NetworkError::Overlaps((*other).into())),
        None => Ok(()),
    }
}

/// Whether a container can have this address: it is in the subnet, and is neither the network nor the broadcast address.
pub(crate) fn is_host(subnet: Ipv4Net, addr: Ipv4Addr) -> bool {
    subnet.contains(addr)
        && subnet.len() > 2
        && addr != subnet.addr()
        && Some(addr) != subnet.nth(subnet.len() - 1)
}

/// Returns the lowest free address of a subnet, or of a range within it.
pub(crate) fn free(
    subnet: Ipv4Net,
    range: Option<Ipv4Net>,
    is_taken: impl Fn(Ipv4Addr) -> bool,
) -> Option<Ipv4Addr> {
    let from = range.unwrap_or(subnet);
    let mut all = (0..from.len()).filter_map(|n| from.nth(n));
    all.find(|addr| is_host(subnet, *addr) && !is_taken(*addr))
}

/// A range that is divided into subnets for new networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressPool {
    pub base: Ipv4Net,
    /// The prefix length of each subnet; at least that of `base`.
    pub size: u8,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn net(text: &str) -> Ipv4Net {
        text.parse().expect("a network")
    }

    #[test]
    fn subnets_are_dockers_and_leave_out_what_is_used() {
        assert_eq!(free_subnet(&[], &[]), Some(net("172.17.0.0/16")));
        let used = [net("172.17.4.0/24"), net("172.18.0.0/15")];
        assert_eq!(free_subnet(&[], &used), Some(net("172.20.0.0/16")));
        let used = [net("172.0.0.0/8"), net("192.168.0.0/19")];
        assert_eq!(free_subnet(&[], &used), Some(net("192.168.32.0/20")));
        assert_eq!(free_subnet(&[], &[net("0.0.0.0/0")]), None);
    }

    #[test]
    fn configured_pools_replace_dockers_and_are_used_in_order() {
        let pool = |base, size| AddressPool {
            base: net(base),
            size,
        };
        let pools = [pool("10.0.0.0/8", 30), pool("172.80.0.0/23", 24)];
        let free =
            |used: &[&str]| free_subnet(&pools, &used.iter().copied().map(net).collect::<Vec<_>>());
        assert_eq!(free(&["10.0.0.1/32"]), Some(net("10.0.0.4/30")));
        assert_eq!(free(&["10.0.0.0/9"]), Some(net("10.128.0.0/30")));
        assert_eq!(
            free(&["10.0.0.0/8", "172.80.0.0/24"]),
            Some(net("172.80.1.0/24"))
        );
        assert_eq!(free(&["10.0.0.0/8", "172.80.0.0/16"]), None);
    }

    proptest! {
        #[test]
        fn an_address_is_free_and_inside(prefix in 24u8..31, taken in prop::collection::btree_set(0u64..256, 0..40)) {
            let subnet = Ipv4Net::containing(Ipv4Addr::new(10, 1, 2, 0), prefix).expect("small");
            let taken: Vec<_> = taken.into_iter().filter_map(|n| subnet.nth(n)).collect();
            let is_taken = |addr| taken.contains(&addr);
            if let Some(addr) = free(subnet, None, is_taken) {
                prop_assert!(is_host(subnet, addr) && !is_taken(addr));
            } else {
                let left = (1..subnet.len() - 1).filter_map(|n| subnet.nth(n));
                prop_assert_eq!(left.filter(|addr| !is_taken(*addr)).count(), 0);
            }
        }
    }
}

//! Chooses the addresses at which servers reach each other. This module is pure.

use std::{cmp::Reverse, net::IpAddr};

use shoal_types::nat::is_private;

/// The number of networks that are tried, each of which can take a timeout.
const MAX_CANDIDATES: usize = 4;

/// The name prefixes of other programs' container and VM bridges, which do not lead to other servers.
const BRIDGES: [&str; 8] = [
    "br-", "cni", "docker", "flannel", "lxc", "lxd", "podman", "virbr",
];

/// Returns the addresses that a new node may advertise: those of `interface`, or else all that can lead to other servers.
pub(super) fn usable(all: &[(String, IpAddr)], interface: Option<&str>) -> Vec<IpAddr> {
    let is_usable = |name: &str| match interface {
        Some(interface) => name == interface,
        None => !BRIDGES.iter().any(|prefix| name.starts_with(prefix)),
    };
    // A private address next to a public one on the same interface is usually internal to the provider.
    let has_public = |name: &str| {
        let mut own = all.iter().filter(|(other, _)| other == name);
        own.any(|(_, address)| address.is_ipv4() && !is_private(*address))
    };
    let mut usable: Vec<_> = all.iter().filter(|(name, _)| is_usable(name)).collect();
    usable.sort_by_key(|(name, _)| has_public(name));
    usable.into_iter().map(|(_, address)| *address).collect()
}

/// Returns ways to give each server one of its addresses, best first: private IPv4, public IPv4, then IPv6.
///
/// `manager` is an address of the existing swarm, to which the chosen addresses must be close.
pub(super) fn candidates(servers: &[Vec<IpAddr>], manager: Option<IpAddr>) -> Vec<Vec<IpAddr>> {
    let is_unique = |address: &IpAddr| {
        let owners = servers.iter().filter(|own| own.contains(address));
        owners.count() == 1
    };
    let closest = |own: &Vec<IpAddr>, anchor: IpAddr| {
        let same_version = own.iter().filter(|own| own.is_ipv4() == anchor.is_ipv4());
        same_version.copied().filter(is_unique).min_by_key(|own| {
            let is_other_kind = is_private(*own) != is_private(anchor);
            (is_other_kind, Reverse(common_prefix(*own, anchor)))
        })
    };
    let anchors = match manager {
        Some(manager) => vec![manager],
        None => servers.first().cloned().unwrap_or_default(),
    };
    let mut candidates: Vec<Vec<IpAddr>> = Vec::new();
    for anchor in anchors {
        let chosen: Option<Vec<_>> = servers.iter().map(|own| closest(own, anchor)).collect();
        if let Some(chosen) = chosen.filter(|chosen| !candidates.contains(chosen)) {
            candidates.push(chosen);
        }
    }
    candidates.sort_by_key(|chosen| {
        let is_ipv6 = chosen.iter().any(IpAddr::is_ipv6);
        let private = chosen.iter().filter(|own| is_private(**own)).count();
        // A mix of private and public addresses rarely works.
        (is_ipv6, private < chosen.len(), private > 0)
    });
    candidates.truncate(MAX_CANDIDATES);
    candidates
}

pub(super) fn common_prefix(a: IpAddr, b: IpAddr) -> u32 {
    match (a, b) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
        _ => 0,
    }
}

/// Returns the address pool for overlay networks. Containers cannot reach a server's private network if their subnet overlaps
/// it, so the default pool is replaced if a server is near its start.
pub(super) fn overlay_pool(servers: &[Vec<IpAddr>]) -> Vec<String> {
    let start = IpAddr::from([10, 0, 0, 0]);
    let mut all = servers.iter().flatten();
    let overlaps = all.any(|address| common_prefix(*address, start) >= 12);
    let pool = overlaps.then(|| "10.192.0.0/10".to_owned());
    pool.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(lists: &[&str]) -> Vec<Vec<IpAddr>> {
        let parse = |list: &&str| list.split(' ').map(|ip| ip.parse().unwrap()).collect();
        lists.iter().map(parse).collect()
    }

    #[test]
    fn private_networks_come_before_public_ones_and_ipv6() {
        let servers = lists(&[
            "2001:db8::1 203.0.113.1 10.0.0.2",
            "10.0.0.3 198.51.100.7 2001:db8::2",
        ]);
        let expected = lists(&[
            "10.0.0.2 10.0.0.3",
            "203.0.113.1 198.51.100.7",
            "2001:db8::1 2001:db8::2",
        ]);
        assert_eq!(candidates(&servers, None), expected);
    }

    #[test]
    fn an_address_that_two_servers_have_is_never_chosen() {
        let servers = lists(&["192.168.9.1 203.0.113.1", "192.168.9.1 203.0.113.2"]);
        let expected = lists(&["203.0.113.1 203.0.113.2"]);
        assert_eq!(candidates(&servers, None), expected);
    }

    #[test]
    fn a_private_network_that_one_server_lacks_comes_last() {
        let servers = lists(&["10.0.0.2 203.0.113.1", "203.0.113.2"]);
        let expected = lists(&["203.0.113.1 203.0.113.2"]);
        assert_eq!(candidates(&servers, None)[..1], expected);
    }

    #[test]
    fn a_new_node_follows_the_network_of_the_swarm() {
        let server = lists(&["10.10.0.9 203.0.113.9 10.114.0.9"]);
        for (manager, expected) in [("10.114.0.2", "10.114.0.9"), ("192.0.2.1", "203.0.113.9")] {
            let chosen = candidates(&server, manager.parse().ok());
            assert_eq!(chosen, lists(&[expected]));
        }
        assert!(candidates(&server, "fd00::1".parse().ok()).is_empty());
    }

    #[test]
    fn bridges_are_skipped_and_a_dedicated_private_interface_is_preferred() {
        let all = [
            ("eth0", "203.0.113.9"),
            ("eth0", "10.10.0.9"),
            ("br-0a1b", "172.18.0.1"),
            ("eth1", "10.114.0.9"),
        ];
        let all = all.map(|(name, ip)| (name.to_owned(), ip.parse().unwrap()));
        let expected = lists(&["10.114.0.9", "10.10.0.9", "203.0.113.9"]);
        assert_eq!(candidates(&[usable(&all, None)], None), expected);
        assert_eq!(usable(&all, Some("br-0a1b")), lists(&["172.18.0.1"])[0]);
    }

    #[test]
    fn the_overlay_pool_avoids_the_private_network() {
        assert_eq!(overlay_pool(&lists(&["10.0.1.4"])), ["10.192.0.0/10"]);
        assert!(overlay_pool(&lists(&["10.114.0.2 192.168.0.2 fd00::1"])).is_empty());
    }
}

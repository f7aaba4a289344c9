//! Counts the used and free addresses of a network, for its `Status`.

use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive};

use crate::{server::version::ApiVersion, wire};

/// Adds the status, if the client's version has that field. It counts the addresses that `network` shows.
pub(super) fn add_status(network: &mut wire::NetworkInspect, version: ApiVersion) {
    if version.minor >= 52 {
        network.status = Some(status(network));
    }
}

fn status(network: &wire::NetworkInspect) -> wire::NetworkStatus {
    let mut assigned: Vec<&String> = Vec::new();
    for container in network.containers.iter().flat_map(|all| all.values()) {
        assigned.extend([&container.ipv4_address, &container.ipv6_address]);
    }
    for service in network.services.values() {
        assigned.push(&service.vip);
        assigned.extend(service.tasks.iter().map(|task| &task.endpoint_ip));
    }
    let pools = network.ipam.config.iter().flatten();
    let subnets = pools.filter_map(|pool| Some((pool.subnet.clone(), count(pool, &assigned)?)));
    wire::NetworkStatus {
        ipam: wire::IpamStatus {
            subnets: subnets.collect(),
        },
    }
}

fn count(pool: &wire::IpamConfig, assigned: &[&String]) -> Option<wire::SubnetStatus> {
    let subnet = range(&pool.subnet)?;
    let dynamic = range(&pool.ip_range).unwrap_or_else(|| subnet.clone());
    let reserved = pool.aux_address.values().chain([&pool.gateway]);
    let used = reserved
        .chain(assigned.iter().copied())
        .filter_map(|text| number(text));
    let mut used: BTreeSet<u128> = used.filter(|address| subnet.contains(address)).collect();
    used.insert(*subnet.start());
    // Only IPv4 has a broadcast address.
    used.extend(pool.subnet.contains('.').then_some(*subnet.end()));
    let size = (dynamic.end() - dynamic.start()).saturating_add(1);
    let free = size - used.range(dynamic).count() as u128;
    Some(wire::SubnetStatus {
        in_use: used.len() as u64,
        available: u64::try_from(free).unwrap_or(u64::MAX),
    })
}

/// Parses an address with an optional prefix length. IPv4 addresses are mapped into IPv6.
fn number(text: &str) -> Option<u128> {
    Some(match text.split('/').next()?.parse().ok()? {
        IpAddr::V4(address) => address.to_ipv6_mapped().into(),
        IpAddr::V6(address) => address.into(),
    })
}

fn range(subnet: &str) -> Option<RangeInclusive<u128>> {
    let length: u32 = subnet.split_once('/')?.1.parse().ok()?;
    let mapped = if subnet.contains('.') { 96 } else { 0 };
    let hosts = u128::MAX
        .checked_shr(length.saturating_add(mapped))
        .unwrap_or(0);
    let address = number(subnet)?;
    Some((address & !hosts)..=(address | hosts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_of_free_ips_excludes_reserved_and_assigned_addresses() {
        let assigned =
            ["10.0.0.130/24", "10.0.0.5", "10.1.0.2/24", "fd00::2/48", ""].map(str::to_owned);
        let counts = |subnet: &str, ip_range: &str, gateway: &str| {
            let pool = wire::IpamConfig {
                subnet: subnet.to_owned(),
                ip_range: ip_range.to_owned(),
                gateway: gateway.to_owned(),
                ..wire::IpamConfig::default()
            };
            let status = count(&pool, &assigned.each_ref()).unwrap();
            (status.in_use, status.available)
        };
        assert_eq!(counts("10.0.0.0/24", "", "10.0.0.1"), (5, 251));
        assert_eq!(counts("10.0.0.0/24", "10.0.0.128/25", "10.0.0.1"), (5, 126));
        assert_eq!(counts("fd00::/48", "", "fd00::1"), (3, u64::MAX));
        assert_eq!(counts("10.2.0.1/32", "", ""), (1, 0));
    }
}

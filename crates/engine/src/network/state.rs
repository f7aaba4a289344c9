//! Converts local networks to the datapath's desired state.

use std::{collections::BTreeMap, net::Ipv4Addr};

use shoal_network::{Addresses6, Driver, NetworkState, Published, PublishedTarget, Subnet6};

use super::model::{BRIDGE, LocalNetwork, Member};

/// The containers of all networks, by network id and address.
pub(super) type Members = BTreeMap<(String, Ipv4Addr), Member>;

pub(super) fn members_of<'a>(
    members: &'a Members,
    network: &'a str,
) -> impl Iterator<Item = (Ipv4Addr, &'a Member)> {
    let here = members.iter().filter(move |((id, _), _)| id == network);
    here.map(|((_, addr), member)| (*addr, member))
}

/// Returns the host ports that are forwarded to standalone containers through a network.
pub(super) fn published(network: &str, members: &Members) -> Vec<Published> {
    let ports = members_of(members, network).flat_map(|(addr, member)| {
        member.ports.iter().map(move |port| Published {
            protocol: port.protocol,
            host_ip: port.host_ip,
            port: port.published,
            to: PublishedTarget::Container {
                addr,
                port: port.target,
            },
        })
    });
    ports.collect()
}

/// Returns the datapath's state for a local network.
pub(super) fn state(network: &LocalNetwork, members: &Members) -> NetworkState {
    let here = || members_of(members, &network.id);
    let mut names: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
    for (addr, member) in here().filter(|_| network.name != BRIDGE) {
        for name in &member.names {
            names.entry(name.clone()).or_default().push(addr);
        }
    }
    let lan = network.lan();
    let is_bridge = lan.is_none();
    NetworkState {
        id: network.id.clone(),
        name: network.name.clone(),
        subnet: network.subnet,
        gateway: network.gateway,
        internal: network.is_internal(),
        driver: lan.map_or_else(|| Driver::Bridge(network.bridge()), Driver::Lan),
        mtu: network.mtu(),
        ipv6: is_bridge && !network.internal || network.v6.is_some(),
        subnet6: network.v6.as_ref().map(|pool| Subnet6 {
            subnet: pool.subnet,
            gateway: pool.gateway,
            host_access: is_bridge,
            addrs: Addresses6::Listed(
                here()
                    .filter_map(|(addr, member)| Some((addr, member.addr6?)))
                    .collect(),
            ),
        }),
        vips: Vec::new(),
        published: published(&network.id, members),
        names: names.into(),
        is_inbound_only: false,
        group_names: Default::default(),
        overlay: None,
    }
}

//! Converts local networks to the datapath's desired state.

use std::{collections::BTreeMap, net::Ipv4Addr};

use shoal_network::{NetworkState, Published, PublishedTarget, Subnet6};

use super::model::{BRIDGE, LocalNetwork, Member};
use crate::container::ports;

/// Returns the host ports that are forwarded to standalone containers through a network.
pub(super) fn published(
    network: &str,
    members: &BTreeMap<(String, Ipv4Addr), Member>,
) -> impl Iterator<Item = Published> {
    let here = members.iter().filter(move |((id, _), _)| id == network);
    here.flat_map(|((_, addr), member)| {
        member.ports.iter().map(|port| Published {
            protocol: ports::protocol(port.protocol),
            host_ip: port.host_ip,
            port: port.published,
            to: PublishedTarget::Container {
                addr: *addr,
                port: port.target,
            },
        })
    })
}

/// Returns the datapath's state for a local network.
pub(super) fn state(
    network: &LocalNetwork,
    members: &BTreeMap<(String, Ipv4Addr), Member>,
) -> NetworkState {
    let here = || members.iter().filter(|((id, _), _)| *id == network.id);
    let mut names: BTreeMap<String, Vec<Ipv4Addr>> = BTreeMap::new();
    for ((_, addr), member) in here().filter(|_| network.name != BRIDGE) {
        for name in &member.names {
            names.entry(name.clone()).or_default().push(*addr);
        }
    }
    NetworkState {
        id: network.id.clone(),
        name: network.name.clone(),
        subnet: network.subnet,
        gateway: network.gateway,
        internal: network.internal,
        ingress: false,
        isolates: network.isolates(),
        mtu: network.mtu(),
        ipv6: !network.internal,
        subnet6: network.v6.as_ref().map(|pool| Subnet6 {
            subnet: pool.subnet,
            gateway: pool.gateway,
            host_access: !network.internal,
            addrs: here()
                .filter_map(|((_, addr), member)| Some((*addr, member.addr6?)))
                .collect(),
        }),
        vips: Vec::new(),
        published: published(&network.id, members).collect(),
        names,
        group_names: BTreeMap::new(),
        overlay: None,
        host_access: !network.internal,
    }
}

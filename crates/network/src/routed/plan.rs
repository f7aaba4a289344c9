//! Compares a routed network's namespace with its desired state. This module is pure.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use crate::{
    config::{NetworkConfig, Slot},
    model::NetworkState,
    mtu::Mtu,
    netlink::{
        Batch, Net, Plan, Routing,
        link::{Link, mac_of},
        route::Route,
    },
    overlay::{self, PeerRoutes},
    tables::network::UPLINK,
};

/// The observed state of a network's VXLAN interface.
pub(super) struct Tunnel<'a> {
    pub(super) link: Option<&'a Link>,
    pub(super) peers: PeerRoutes,
    /// The ID of the namespace that should carry the tunnel's packets.
    pub(super) underlay: Option<i32>,
}

/// Plans the links, addresses and routes, except those of the tunnel and the containers.
pub(super) fn base(
    config: &NetworkConfig,
    state: &NetworkState,
    uplink: Option<Slot>,
    routing: &Routing,
) -> Plan {
    let Routing {
        links,
        addresses,
        routes,
        neighbours,
    } = routing;
    let (mut batch, mut found) = (Batch::default(), Vec::new());
    let mut wanted_addresses = BTreeSet::new();
    let mut wanted_routes = BTreeSet::from([Route::unreachable(state.subnet.into())]);
    let of_uplinks = config.uplink_prefix6();
    let subnet6 = state.v6().map(|addresses| addresses.net(state.subnet));
    let gateway6 = state.v6().map(|addresses| addresses.gateway(state.gateway));
    wanted_routes.extend(subnet6.map(Route::unreachable));
    for link in links {
        let near_far = uplink.filter(|_| link.name == UPLINK);
        if link.name != "lo" && near_far.is_none() {
            continue;
        }
        if !link.up {
            found.push(format!("interface {} is down", link.name));
            batch.link_up(link.index, true);
        }
        let both = |v4: Ipv4Addr, v6: Option<Ipv6Addr>| {
            std::iter::once(IpAddr::from(v4)).chain(v6.map(IpAddr::from))
        };
        let mut has_address = |addr: IpAddr| {
            wanted_addresses.insert((link.index, addr, Net::host(addr).prefix));
        };
        let Some(slot) = near_far else {
            // With host access the gateway is the host.
            let gateway = (!state.has_host_access()).then_some(state.gateway);
            let gateway6 = gateway6.filter(|_| state.access6().is_none());
            let gateways = gateway.map(IpAddr::from).into_iter();
            let gateways = gateways.chain(gateway6.map(IpAddr::from));
            gateways.for_each(&mut has_address);
            continue;
        };
        let (near, far) = config.uplink_addresses(slot);
        let v6 = |addr| state.has_egress6().then(|| of_uplinks.addr(addr));
        let mac = mac_of(near);
        if state.has_host_access() {
            let to_host = Route::new(Net::host(state.gateway), link.index);
            wanted_routes.insert(to_host.via(near));
        }
        if let Some(own) = state.access6() {
            let to_host = Route::new(Net::host(own.gateway), link.index);
            wanted_routes.insert(to_host.via(of_uplinks.addr(near)));
        }
        let (nears, fars) = (both(near, v6(near)), both(far, v6(far)));
        for (near, far) in nears.zip(fars) {
            has_address(far);
            wanted_routes.insert(Route::new(Net::host(near), link.index).source(far));
            if state.has_egress() {
                let everything = Net::everything(near);
                wanted_routes.insert(Route::new(everything, link.index).via(near));
            }
            if !neighbours.contains(&(link.index, near, mac)) {
                found.push(format!("neighbour {near} is missing"));
                batch.add_neighbour(link.index, near, mac);
            }
        }
    }
    if uplink.is_some() && !links.iter().any(|link| link.name == UPLINK) {
        found.push("the uplink is missing".to_owned());
    }
    for (index, addr, prefix) in &wanted_addresses {
        if !addresses.contains(&(*index, *addr, *prefix)) {
            found.push(format!("address {addr} is missing"));
            batch.add_address(*index, *addr, *prefix);
        }
    }
    for (index, addr, prefix) in addresses {
        if !addr.is_loopback() && !wanted_addresses.contains(&(*index, *addr, *prefix)) {
            found.push(format!("address {addr}/{prefix} should not be there"));
            batch.delete_address(*index, *addr, *prefix);
        }
    }
    for route in &wanted_routes {
        if !routes.contains(&(*route, true)) {
            found.push(format!("route to {} is missing", route.to));
            batch.add_route(*route);
        }
    }
    let tunnel = links.iter().find(|link| link.name == overlay::DEVICE);
    for (route, ours) in routes {
        if tunnel.is_some_and(|link| route.interface == Some(link.index)) {
            continue;
        }
        // Host routes within the subnet belong to containers, except for the route to the gateway.
        let is_inside = Net::from(state.subnet).contains(route.to.addr)
            || subnet6.is_some_and(|subnet| subnet.contains(route.to.addr));
        let is_gateway = route.to == Net::host(state.gateway)
            || gateway6.is_some_and(|gateway| route.to == Net::host(gateway));
        let is_container = route.to.is_host() && is_inside && !is_gateway;
        if *ours && !is_container && !wanted_routes.contains(route) {
            found.push(format!("route to {} should not be there", route.to));
            batch.delete_route(*route);
        }
    }
    Plan { batch, found }
}

/// Plans the VXLAN interface and its routes. `sender` overrides the source address of its packets.
pub(super) fn tunnel(
    state: &NetworkState,
    tunnel: Tunnel<'_>,
    sender: Option<Ipv4Addr>,
    mtu: &Mtu,
    Plan { batch, found }: &mut Plan,
) {
    match (tunnel.link, state.tunnel()) {
        (Some(link), Some(overlay)) if !overlay::can_stay(link, overlay, tunnel.underlay) => {
            found.push("the VXLAN tunnel has the wrong configuration".to_owned());
        }
        (Some(link), Some(overlay)) => {
            let wanted = overlay::Desired {
                sender: sender.map_or(overlay.local, IpAddr::from),
                mac: overlay::mac_of_node(overlay.local),
                mtu: mtu.of(state),
                is_mesh: state.is_mesh(),
            };
            found.extend(wanted.change(link, batch));
            let wanted = PeerRoutes::wanted(state, link.index, mtu);
            let is = tunnel.peers.surviving(link, overlay);
            found.extend(is.change_to(&wanted, link.index, batch));
        }
        (None, Some(_)) => found.push("the tunnel to other nodes is missing".to_owned()),
        (link, None) => {
            if link.is_some() {
                found.push("a tunnel to other nodes should not be there".to_owned());
            }
            let index = link.map_or(0, |link| link.index);
            found.extend(tunnel.peers.change_to(&PeerRoutes::default(), index, batch));
        }
    }
}

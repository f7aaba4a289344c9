//! What a container and a network have of each other: addresses, neighbours and ways.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use crate::{
    model::{Endpoint, NetworkState},
    netlink::{
        Batch, Net,
        route::{Mac, Route, TABLE_LOCAL},
    },
};

/// The numbers of interfaces are below this, and so are those of routing tables below the kernel's limit for
/// priorities of rules.
pub(crate) const NUMBERS: u32 = 10_000;
/// Where the containers' name server answers; Docker's address.
pub(crate) const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The network's end of every container's pair. Pairs are point to point, so all may be the same.
pub(crate) const GATEWAY_MAC: Mac = [0x02, 0x53, 0x48, 0x4f, 0x41, 0x4c];
/// The index of the loopback interface in every namespace.
const LOOPBACK: u32 = 1;

/// What a container gets in one of its networks.
#[derive(Debug)]
pub(crate) struct Leg<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) mac: Mac,
    pub(crate) way: Way,
    /// The container's default route leaves here.
    is_default: bool,
    /// What has no address of the container's yet gets that of this network.
    is_main: bool,
    /// The name server is asked by this network.
    has_names: bool,
}

impl<'a> Leg<'a> {
    /// One of several, which [`choose_ways`] takes to tell where each of the ways out begins.
    pub(crate) fn new(endpoint: &'a Endpoint, mac: Mac, state: &Arc<NetworkState>) -> Self {
        Self {
            endpoint,
            mac,
            way: Way::of(state),
            is_default: false,
            is_main: false,
            has_names: false,
        }
    }

    /// What the container needs to use its end of the pair. Everything beyond the gateway goes through the
    /// gateway, its own subnet too: there is no shared link.
    pub(crate) fn inside(&self, interface: u32) -> Batch {
        let mut batch = Batch::default();
        batch.link_up(LOOPBACK, true);
        batch.route_localnet(interface);
        if self.way.0.ipv6 {
            batch.no_generated_addresses(interface);
        }
        // Of IPv6 there is nothing on an interface that is down.
        batch.link_up(interface, true);
        for place in self.way.places(self.endpoint.addr) {
            self.use_gateway(&mut batch, interface, place);
        }
        if self.has_names {
            // More specific than 127.0.0.0/8, so it wins although the address looks local; a program
            // in the container may still bind port 53 of every address.
            let to = Route::new(Net::host(NAME_SERVER), interface).via(self.way.0.gateway);
            batch.add_route(to.source(self.endpoint.addr).table(TABLE_LOCAL));
        }
        batch
    }

    /// The container's address of one version, and its ways by the gateway.
    fn use_gateway(
        &self,
        batch: &mut Batch,
        interface: u32,
        Place {
            addr,
            gateway,
            subnet,
        }: Place,
    ) {
        let number = self.endpoint.number;
        batch.add_address(interface, addr, subnet.prefix);
        batch.add_neighbour(interface, gateway, GATEWAY_MAC);
        let everything = Net::everything(addr);
        let to_gateway = Route::new(Net::host(gateway), interface)
            .source(addr)
            .metric(number);
        let by_gateway = |to| Route::new(to, interface).via(gateway).source(addr);
        batch.add_route(to_gateway);
        batch.add_route(by_gateway(subnet).metric(number));
        if self.is_default {
            // In the place of that by another network, if there was one.
            batch.add_route(by_gateway(everything));
        }
        let table = table(number);
        if self.is_main {
            // It may not have been until now. What is in the table does no harm.
            batch.delete_source_rule(addr, table);
            return;
        }
        // Answers leave by the interface that the question came in on.
        batch.add_route(to_gateway.table(table));
        batch.add_route(by_gateway(subnet).table(table));
        if self.way.0.has_way_out() {
            batch.add_route(by_gateway(everything).table(table));
        }
        batch.add_source_rule(addr, table);
    }
}

/// Whoever asks by a published port comes from anywhere, and a server that answers datagrams without
/// saying from which address answers from that of the default route: the ingress network's.
pub(crate) fn choose_ways(legs: &mut [Leg<'_>]) {
    let default = legs
        .iter()
        .position(|leg| leg.way.0.ingress)
        .or_else(|| legs.iter().position(|leg| leg.way.0.has_way_out()));
    if let Some(leg) = default.and_then(|at| legs.get_mut(at)) {
        leg.is_default = true;
    }
    if let Some(leg) = legs.get_mut(default.unwrap_or(0)) {
        leg.is_main = true;
    }
    if let Some(leg) = legs.first_mut() {
        leg.has_names = true;
    }
}

/// The container's routing table for one of its networks, but for the main one: the kernel has tables of its own
/// from 253 to 255.
fn table(number: u32) -> u32 {
    if number < 100 {
        100 + number
    } else {
        1000 + number
    }
}

/// How a network's namespace reaches its containers.
#[derive(Debug, Clone)]
pub(crate) struct Way(Arc<NetworkState>);

/// What a container has of one version.
#[derive(Debug, Clone, Copy)]
struct Place {
    addr: IpAddr,
    gateway: IpAddr,
    subnet: Net,
}

impl Way {
    pub(crate) fn of(state: &Arc<NetworkState>) -> Self {
        Self(state.clone())
    }

    /// Of the container with this address.
    fn places(&self, addr: Ipv4Addr) -> impl Iterator<Item = Place> {
        let NetworkState {
            subnet, gateway, ..
        } = *self.0;
        let v4 = Place {
            addr: addr.into(),
            gateway: gateway.into(),
            subnet: subnet.into(),
        };
        let v6 = self.0.v6().and_then(|addresses| {
            Some(Place {
                addr: addresses.of(addr)?.into(),
                gateway: addresses.gateway(gateway).into(),
                subnet: addresses.net(subnet),
            })
        });
        std::iter::once(v4).chain(v6)
    }

    pub(crate) fn routes(&self, addr: Ipv4Addr, interface: u32) -> impl Iterator<Item = Route> {
        let (access, access6) = (self.0.host_access, self.0.access6().is_some());
        self.places(addr).map(move |Place { addr, gateway, .. }| {
            let route = Route::new(Net::host(addr), interface);
            // With host access the gateway's address is the host's, and the kernel takes the uplink's.
            let is_of_host = if addr.is_ipv4() { access } else { access6 };
            if is_of_host {
                route
            } else {
                route.source(gateway)
            }
        })
    }

    /// Adds to `batch` what the network needs to reach a container over the interface.
    pub(crate) fn reach(&self, (addr, mac): (Ipv4Addr, Mac), interface: u32, batch: &mut Batch) {
        batch.link_up(interface, true);
        for route in self.routes(addr, interface) {
            batch.add_route(route);
            batch.add_neighbour(interface, route.to.addr, mac);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_of_networks_are_no_tables_of_the_kernel() {
        let tables: std::collections::BTreeSet<u32> = (0..NUMBERS).map(table).collect();
        assert_eq!(tables.len(), NUMBERS as usize);
        assert!((253..=255).all(|table| !tables.contains(&table)));
        assert!(tables.iter().all(|priority| *priority < 32_766));
    }
}

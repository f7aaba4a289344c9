//! The addresses, neighbours and routes on both ends of a container's link to a network.

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::BorrowedFd,
    sync::Arc,
};

use crate::{
    error::AttachError,
    model::{Endpoint, NetworkState},
    netlink::{Batch, KernelError, Net, Socket, link::Mac, route::Route},
};

/// The upper bound for interface numbers. Routing rule priorities are derived from these numbers, and must stay below the
/// kernel's limit.
pub(crate) const NUMBERS: u32 = 10_000;
/// The MAC address of the gateway end of every veth pair. Each pair is a point-to-point link, so all pairs can use the same
/// address.
pub(crate) const GATEWAY_MAC: Mac = [0x02, 0x53, 0x48, 0x4f, 0x41, 0x4c];
/// The name prefix for the gateway end of a veth pair. The rest of the name is the container's address in hexadecimal.
pub(crate) const INTERFACE_PREFIX: &str = "v";
/// The index of the loopback interface in every namespace.
pub(crate) const LOOPBACK: u32 = 1;

/// The container that is being attached.
pub(crate) struct Target<'a> {
    pub(crate) namespace: BorrowedFd<'a>,
    /// A socket in that namespace.
    pub(crate) socket: &'a mut Socket,
    /// All of the container's endpoints.
    pub(crate) endpoints: &'a [Endpoint],
    /// Whether the default route moves to an interface that the container already has.
    pub(crate) takes_default_route: bool,
}

impl Target<'_> {
    /// Chooses the name of the container's new interface.
    pub(crate) fn free_name(&mut self, attachment: &Attachment<'_>) -> Result<String, AttachError> {
        let present = self.socket.links();
        let present = present.map_err(attachment.failed("list the container's interfaces"))?;
        let present: Vec<&str> = present.iter().map(|link| link.name.as_str()).collect();
        name_inside(attachment.endpoint, self.endpoints, &present)
    }
}

/// Chooses the name of a new interface in the container: the requested one, or else `eth` and the endpoint's number. If that is
/// present or requested for another endpoint, the lowest free number is used.
fn name_inside(
    endpoint: &Endpoint,
    all: &[Endpoint],
    present: &[&str],
) -> Result<String, AttachError> {
    if let Some(name) = endpoint.interface.clone() {
        if present.contains(&name.as_str()) {
            return Err(AttachError::InterfaceTaken { name });
        }
        return Ok(name);
    }
    let is_free = |name: &String| {
        !present.contains(&name.as_str())
            && all
                .iter()
                .all(|other| other.interface.as_ref() != Some(name))
    };
    let numbers = std::iter::once(endpoint.number).chain(0..u32::MAX);
    let mut names = numbers.map(|number| format!("eth{number}"));
    Ok(names
        .find(is_free)
        .expect("a namespace has fewer than 2^32 interfaces"))
}

/// A container's configuration on one of its networks.
#[derive(Debug)]
pub(crate) struct Attachment<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) mac: Mac,
    pub(crate) way: ContainerRoutes,
    /// The container's IPv6 configuration in this network.
    v6: Option<Addressing>,
    /// Whether the container's default route uses this network.
    pub(crate) is_default: bool,
    /// The same for IPv6, which not every network has.
    pub(crate) is_default6: bool,
    /// Whether this network provides the source address for sockets that have not chosen one.
    is_main: bool,
}

impl<'a> Attachment<'a> {
    /// Creates the configuration for one network. Afterwards, pass all of the container's attachments to
    /// [`assign_default_routes`], which chooses the network for the default route.
    pub(crate) fn new(
        endpoint: &'a Endpoint,
        mac: Mac,
        state: &Arc<NetworkState>,
        has_ipv6: bool,
    ) -> Self {
        let way = ContainerRoutes::of(state);
        let has_ipv6 = has_ipv6 && !endpoint.options.disables_ipv6();
        let v6 = way
            .places(endpoint.addr)
            .find(|place| has_ipv6 && place.addr.is_ipv6());
        Self {
            endpoint,
            mac,
            way,
            v6,
            is_default: false,
            is_default6: false,
            is_main: false,
        }
    }

    pub(crate) fn state(&self) -> &NetworkState {
        &self.way.0
    }

    /// Returns the container's address, gateway and subnet for each IP version that it has.
    fn places(&self) -> impl Iterator<Item = Addressing> {
        self.way.places(self.endpoint.addr).take(1).chain(self.v6)
    }

    fn is_default_for(&self, place: &Addressing) -> bool {
        if place.addr.is_ipv4() {
            self.is_default
        } else {
            self.is_default6
        }
    }

    /// Returns a function that wraps the error of a step.
    pub(crate) fn failed(&self, doing: &'static str) -> impl Fn(KernelError) -> AttachError {
        move |source| AttachError::Kernel {
            network: self.endpoint.network.clone(),
            addr: self.endpoint.addr,
            doing,
            source,
        }
    }

    /// Returns the netlink messages that configure the container's end of the link. A routed network has no shared link, so
    /// even traffic to the container's own subnet goes through the gateway.
    pub(crate) fn inside(&self, interface: u32) -> Batch {
        let mut batch = Batch::default();
        batch.link_up(LOOPBACK, true);
        if !self.state().is_routed() {
            self.join_link(&mut batch, interface);
            return batch;
        }
        if self.way.0.ipv6 {
            batch.no_generated_addresses(interface);
        }
        // IPv6 cannot be configured on an interface that is down.
        batch.link_up(interface, true);
        for place in self.places() {
            self.use_gateway(&mut batch, interface, place);
        }
        batch
    }

    /// Configures an interface on a shared link. The kernel adds the routes to its subnets, and restores them when the
    /// interface goes down and up.
    fn join_link(&self, batch: &mut Batch, interface: u32) {
        for place in self.places() {
            batch.add_link_address(interface, place.addr, place.subnet.prefix);
            // The kernel announces an IPv4 address when the interface comes up, and IPv6 needs it up.
            if place.addr.is_ipv4() {
                batch.link_up(interface, true);
            }
        }
        self.set_default_route(batch, interface);
    }

    /// Moves the container's default route to an interface on a shared link, if this network provides it.
    pub(crate) fn set_default_route(&self, batch: &mut Batch, interface: u32) {
        let places = self.places().filter(|place| self.is_default_for(place));
        let needs_gateway = self.state().lan().is_none_or(|lan| !lan.mode.is_routed());
        for Addressing { gateway, .. } in places {
            let route = Route::new(Net::everything(gateway), interface);
            batch.add_plain_route(if needs_gateway {
                route.via(gateway)
            } else {
                route
            });
        }
    }

    /// Adds the container's address and its routes through the gateway, for one IP version.
    fn use_gateway(&self, batch: &mut Batch, interface: u32, place: Addressing) {
        let (addr, gateway, subnet) = (place.addr, place.gateway, place.subnet);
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
        if self.is_default_for(&place) {
            // This replaces any default route through another network.
            batch.add_route(by_gateway(everything));
        }
        let table = table(number);
        if self.is_main {
            // Delete the source routing rule that was added while this was a secondary network. The rule's routing table can
            // stay, because nothing else refers to it.
            batch.delete_source_rule(addr, table);
            return;
        }
        // Send replies through the interface on which the request arrived.
        batch.add_route(to_gateway.table(table));
        batch.add_route(by_gateway(subnet).table(table));
        let replies_by_ingress = addr.is_ipv4() && self.endpoint.options.is_ingress_fallback;
        if self.way.0.has_egress() && !replies_by_ingress {
            batch.add_route(by_gateway(everything).table(table));
        }
        batch.add_source_rule(addr, table);
    }
}

/// Chooses the network for the default route.
///
/// If the container is on the ingress network, that network gets the default route. Replies from a published port need this
/// route, because clients can have any address. Also, a UDP server that sets no source address replies from the address of
/// the interface that has the default route.
pub(crate) fn assign_default_routes(attachments: &mut [Attachment<'_>]) {
    let default = attachments
        .iter()
        .position(|attachment| attachment.way.0.is_ingress())
        .or_else(|| {
            attachments
                .iter()
                .position(|attachment| attachment.way.0.has_egress())
        });
    if let Some(attachment) = default.and_then(|at| attachments.get_mut(at)) {
        attachment.is_default = true;
    }
    let has_egress6 =
        |at: &usize| attachments[*at].v6.is_some() && attachments[*at].way.0.has_egress();
    let default6 = default
        .into_iter()
        .chain(0..attachments.len())
        .find(has_egress6);
    if let Some(at) = default6 {
        attachments[at].is_default6 = true;
    }
    if let Some(attachment) = attachments.get_mut(default.unwrap_or(0)) {
        attachment.is_main = true;
    }
}

/// Returns the routing table for one of the container's secondary networks. It avoids the kernel's own tables, 253 to 255.
fn table(number: u32) -> u32 {
    if number < 100 {
        100 + number
    } else {
        1000 + number
    }
}

/// The routes from a network's namespace to its containers.
#[derive(Debug, Clone)]
pub(crate) struct ContainerRoutes(Arc<NetworkState>);

/// A container's address, gateway and subnet for one IP version.
#[derive(Debug, Clone, Copy)]
struct Addressing {
    addr: IpAddr,
    gateway: IpAddr,
    subnet: Net,
}

impl ContainerRoutes {
    pub(crate) fn of(state: &Arc<NetworkState>) -> Self {
        Self(state.clone())
    }

    /// Returns a container's address, gateway and subnet for each IP version. `addr` is the container's IPv4 address.
    fn places(&self, addr: Ipv4Addr) -> impl Iterator<Item = Addressing> {
        let (subnet, gateway) = (self.0.subnet, self.0.gateway);
        let v4 = Addressing {
            addr: addr.into(),
            gateway: gateway.into(),
            subnet: subnet.into(),
        };
        let v6 = self.0.v6().and_then(|addresses| {
            Some(Addressing {
                addr: addresses.of(addr)?.into(),
                gateway: addresses.gateway(gateway).into(),
                subnet: addresses.net(subnet),
            })
        });
        let in_own_subnet = |place: Addressing| {
            let secondary = || {
                let gateway = self.0.lan()?.secondary_gateway(place.addr)?;
                Some(Addressing {
                    gateway: gateway.addr,
                    subnet: Net::containing(gateway.addr, gateway.prefix)?,
                    ..place
                })
            };
            secondary().unwrap_or(place)
        };
        std::iter::once(in_own_subnet(v4)).chain(v6.map(in_own_subnet))
    }

    pub(crate) fn routes(&self, addr: Ipv4Addr, interface: u32) -> impl Iterator<Item = Route> {
        let (access, access6) = (self.0.has_host_access(), self.0.access6().is_some());
        self.places(addr)
            .map(move |Addressing { addr, gateway, .. }| {
                let route = Route::new(Net::host(addr), interface);
                // If the host can access the network, the host owns the gateway address. The route then sets no source address,
                // and the kernel uses the uplink's address.
                let is_of_host = if addr.is_ipv4() { access } else { access6 };
                if is_of_host {
                    route
                } else {
                    route.source(gateway)
                }
            })
    }

    /// Adds the routes and neighbours through which the network reaches a container on `interface`.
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
    fn the_routing_table_of_a_network_never_uses_an_id_reserved_by_linux() {
        let tables: std::collections::BTreeSet<u32> = (0..NUMBERS).map(table).collect();
        assert_eq!(tables.len(), NUMBERS as usize);
        assert!((253..=255).all(|table| !tables.contains(&table)));
        assert!(tables.iter().all(|priority| *priority < 32_766));
    }
}

//! The ports of the routing mesh, and the host addresses on which nodes open them.

use std::net::IpAddr;

use shoal_raft_store::State;
use shoal_types::{
    object::Service,
    spec::{PortAddress, PortConfig, PublishMode},
};

/// Returns the service's ingress ports, each with its host addresses. An empty list means all.
///
/// The endpoint keeps a removed port until the allocator has run. Such a port is omitted, because
/// the spec no longer has its addresses, and it must not open on all of them.
pub(super) fn ingress_ports(service: &Service) -> impl Iterator<Item = (&PortConfig, Vec<IpAddr>)> {
    let spec = &service.spec;
    let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.filter(|port| port.mode == PublishMode::Ingress);
    ports.enumerate().filter_map(|(index, port)| {
        let (options, requested) = (&spec.task.extensions.options, &spec.endpoint.ports);
        // Avoids a search for each port of a large range.
        if requested.get(index) == Some(port) {
            return Some((port, options.addresses_of(port)));
        }
        Some((port, options.addresses_of_allocated(port, requested)?))
    })
}

/// Returns the addresses of the ingress ports that are not published on all addresses.
pub(super) fn port_addresses(state: &State) -> Vec<PortAddress> {
    let mut all = Vec::new();
    for service in state.services_with_port_addresses() {
        for (port, addresses) in ingress_ports(service) {
            all.extend(addresses.into_iter().map(|addr| PortAddress {
                addr,
                published: port.published,
                target: port.target,
                protocol: port.protocol,
            }));
        }
    }
    all
}

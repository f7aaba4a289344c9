//! The published and exposed ports of a container.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_engine::{
    Snapshot,
    blueprint::{NetworkMode, PortBinding},
    datapath,
    standalone::Status,
};
use shoal_types::spec::Protocol;

use crate::wire::PortSummary;

/// Lists the ports that are bound on the host, and the exposed ports that are not.
pub(super) fn ports(container: &Snapshot) -> Vec<PortSummary> {
    let (desired, observed) = (&container.desired, &container.observed);
    let mut ports = Vec::new();
    // As in Docker, a container that is only on macvlan or ipvlan networks has none.
    let attachments = &observed.run.attachments;
    if !attachments.is_empty() && attachments.iter().all(|attachment| attachment.is_lan) {
        return ports;
    }
    if container.is_managed {
        if desired.blueprint.network == NetworkMode::Host || observed.status == Status::Exited {
            return ports;
        }
        // List these ports as unbound, because the routing mesh publishes them for the service.
        ports.extend(
            desired
                .ports
                .iter()
                .map(|port| unbound(port.target, port.protocol)),
        );
    }
    if observed.pid != 0 {
        ports.extend(observed.run.ports.iter().flat_map(bound));
    }
    let requested = desired.request["ExposedPorts"].as_object();
    let requested = requested.into_iter().flat_map(|ports| ports.keys());
    let of_image = container.image_config().exposed_ports().iter().flatten();
    for (number, protocol) in requested
        .chain(of_image)
        .filter_map(|text| shoal_engine::exposed(text))
    {
        let is_same =
            |port: &PortSummary| port.private_port == number && port.kind == protocol.as_str();
        if !ports.iter().any(is_same) {
            ports.push(unbound(number, protocol));
        }
    }
    ports
}

/// Lists a binding once for each address family in which it is open.
fn bound(port: &PortBinding) -> impl Iterator<Item = PortSummary> {
    let first = port.host_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let has_both = port.host_ip.is_none() && datapath::host_has_ipv6();
    let second = has_both.then_some(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
    std::iter::once(first).chain(second).map(|ip| PortSummary {
        ip: ip.to_string(),
        public_port: port.published,
        ..unbound(port.target, port.protocol)
    })
}

fn unbound(number: u16, protocol: Protocol) -> PortSummary {
    PortSummary {
        private_port: number,
        kind: protocol.as_str().to_owned(),
        ..PortSummary::default()
    }
}

//! Reads the `shoal.container.*` labels of a service.

use std::net::IpAddr;

use shoal_types::spec::{ContainerOptions, ServiceSpec};

use super::{
    error::Result,
    options::{Labels, invalid},
};
use crate::wire;

/// Parses the container options in the labels of a service.
pub fn parse(labels: &Labels) -> Result<ContainerOptions> {
    let mut options = ContainerOptions::default();
    for (label, text) in labels
        .iter()
        .filter(|(label, _)| ContainerOptions::is_label(label))
    {
        let key = &label[ContainerOptions::PREFIX.len()..];
        options
            .set(key, text)
            .map_err(|error| invalid(label, error))?;
    }
    Ok(options)
}

/// Returns the host addresses of a requested or allocated port. An empty list means all addresses.
pub fn port_addresses(spec: &wire::ServiceSpec, port: &wire::PortConfig) -> Vec<IpAddr> {
    let mut entries = parse(&spec.labels).unwrap_or_default().port_addresses;
    if entries.is_empty() {
        return Vec::new();
    }

    let mut requested = spec.ports().iter().map(|other| other.published_port);
    let published = requested
        .find(|number| *number == port.published_port)
        .unwrap_or(0);
    entries.retain(|entry| {
        entry.protocol.as_str() == port.protocol_and_mode().0
            && u32::from(entry.published) == published
            && (published != 0 || u32::from(entry.target) == port.target_port)
    });
    entries.iter().map(|entry| entry.addr).collect()
}

/// Sets the container options of `spec`, and checks them against its other settings.
pub(super) fn apply(spec: &mut ServiceSpec) -> Result<()> {
    let options = parse(&spec.labels)?;
    let refuse = |key, why| Err(invalid(&format!("{}{key}", ContainerOptions::PREFIX), why));
    let task = &spec.task;

    let has_network = task.host_network || !task.networks.is_empty();
    if options.network_mode.is_some() && (has_network || !spec.endpoint.ports.is_empty()) {
        return refuse(
            "network_mode",
            "the service cannot also have networks or published ports",
        );
    }
    if options.network_owner() == Some(&spec.name) {
        return refuse("network_mode", "name another service");
    }
    if task.host_network && !options.port_addresses.is_empty() {
        return refuse(
            "port_addresses",
            "in the host network, the program chooses its addresses",
        );
    }
    if task.limits.nano_cpus > 0 && (options.cpu_quota > 0 || options.cpu_period > 0) {
        return refuse(
            "cpu_quota",
            "set either a CPU limit, or cpu_quota and cpu_period",
        );
    }

    spec.task.extensions.options = options;
    Ok(())
}

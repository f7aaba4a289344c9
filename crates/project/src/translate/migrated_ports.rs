//! Keeps a migrated port on the addresses that Docker had opened it on, although no file names them.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use shoal_api_types::{
    convert::container_options::port_addresses,
    wire::{PortConfig, ServiceSpec},
};
use shoal_types::labels::MIGRATED_PORTS_LABEL as LABEL;
use shoal_types::spec::ContainerOptions;

const OPTION: &str = "port_addresses";

/// Returns the entry that limits `port` to `address`.
pub fn entry(address: IpAddr, port: &PortConfig) -> String {
    let socket = SocketAddr::new(
        address,
        u16::try_from(port.published_port).unwrap_or_default(),
    );
    format!(
        "{socket}:{}/{}",
        port.target_port,
        port.protocol_and_mode().0
    )
}

/// Applies each of the `entries`, such as `0.0.0.0:80:80/tcp`, whose port is open on all addresses.
pub fn limit(spec: &mut ServiceSpec, entries: &str) {
    let parsed = entries.split(',').flat_map(|text| {
        let mut options = ContainerOptions::default();
        options
            .set(OPTION, text)
            .map(|()| options.port_addresses)
            .unwrap_or_default()
    });

    let mut kept = BTreeSet::new();
    let open: Vec<_> = spec
        .ports()
        .iter()
        .filter(|port| port_addresses(spec, port).is_empty())
        .collect();
    for entry in parsed {
        let has_target = |port: &PortConfig| {
            port.target_port == u32::from(entry.target)
                && port.protocol_and_mode().0 == entry.protocol.as_str()
        };
        let has_number = |port: &PortConfig| {
            port.published_port == u32::from(entry.published)
                && port.protocol_and_mode().0 == entry.protocol.as_str()
        };
        // The limit follows a port whose number or target changes.
        let is_renumbered = !spec.ports().iter().any(has_number);
        for port in open
            .iter()
            .filter(|port| has_number(port) || (is_renumbered && has_target(port)))
        {
            kept.insert(self::entry(entry.addr, port));
        }
    }
    if kept.is_empty() {
        return;
    }

    let kept = Vec::from_iter(kept).join(",");
    let all = spec
        .labels
        .entry(format!("{}{OPTION}", ContainerOptions::PREFIX))
        .or_default();
    all.extend((!all.is_empty()).then_some(','));
    all.push_str(&kept);
    spec.labels.insert(LABEL.to_owned(), kept);
}

/// Carries the limits of `old` over to its next version.
pub fn keep(spec: &mut ServiceSpec, old: &ServiceSpec) {
    if let Some(entries) = old.labels.get(LABEL) {
        limit(spec, entries);
    }
}

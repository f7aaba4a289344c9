//! Reads the properties of the cluster that the translation depends on.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use shoal_api_types::{
    convert::{container_options, options},
    wire::{PortConfig, ServiceSpec},
};
use shoal_compose::{Port, syntax::without_brackets};

pub use shoal_types::labels::UNAPPLIED_LABEL as UNAPPLIED;

#[derive(Debug, Default)]
pub struct Facts {
    /// The specs of the stack's existing services, by name.
    pub deployed: BTreeMap<String, ServiceSpec>,
    /// The addresses by which the cluster knows its nodes.
    pub node_addresses: Vec<IpAddr>,
    /// The CDI devices of all nodes; `None` if they are unknown.
    pub cdi_devices: Option<Vec<String>>,
    /// The reasons why the cluster refuses a service's first loopback ports, by the service's name.
    pub refused_loopback: BTreeMap<String, String>,
}

impl Facts {
    /// Returns whether the existing service `name` has always been deployed with `key` ignored.
    pub(crate) fn runs_without(&self, name: &str, key: &str) -> bool {
        self.deployed.get(name).is_some_and(|spec| {
            let unapplied = spec.labels.get(UNAPPLIED);
            !spec.labels.contains_key(options::COMPOSE)
                || unapplied.is_some_and(|keys| keys.split(',').any(|other| other == key))
        })
    }

    /// Returns the loopback ports among `ports`, unless the service `name` already has such a port.
    pub(crate) fn first_loopback_ports(&self, name: &str, ports: &[Port]) -> Vec<PortConfig> {
        let old = self
            .deployed
            .get(name)
            .and_then(|spec| container_options::parse(&spec.labels).ok());
        if old
            .unwrap_or_default()
            .port_addresses
            .iter()
            .any(|entry| entry.addr.is_loopback())
        {
            return Vec::new();
        }

        // The deployment may move a port within the stack.
        let published = self.deployed.values().flat_map(ServiceSpec::ports);
        let mut known: BTreeSet<u32> = published.map(|port| port.published_port).collect();
        let loopback = ports
            .iter()
            .filter(|port| address(&port.host_ip).is_some_and(|addr| addr.is_loopback()));
        let added = loopback.filter(|port| known.insert(port.published));
        added
            .map(|port| PortConfig {
                protocol: port.protocol.clone(),
                target_port: port.target,
                published_port: port.published,
                publish_mode: port.mode.clone(),
                ..PortConfig::default()
            })
            .collect()
    }
}

pub fn address(text: &str) -> Option<IpAddr> {
    let addr: IpAddr = without_brackets(text).parse().ok()?;
    Some(addr.to_canonical())
}

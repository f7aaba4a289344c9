//! Converts the network and port flags of `run` and `create`.

use std::collections::BTreeMap;

use shoal_api_types::wire::{Empty, EndpointSettings, PortBinding};

use super::args::NetworkFlags;
use crate::opts::{BadValue, NetworkAttachment, list, port};

type Result<T> = std::result::Result<T, BadValue>;

/// The container's ports, and the host ports that they are published on.
#[derive(Default)]
pub(super) struct Ports {
    pub(super) exposed: BTreeMap<String, Empty>,
    pub(super) bindings: BTreeMap<String, Vec<PortBinding>>,
}

impl Ports {
    pub(super) fn of(flags: &NetworkFlags) -> Result<Self> {
        let mut ports = Self::default();
        for text in &flags.publish {
            for binding in port::bindings(text)? {
                ports.exposed.insert(binding.port.clone(), Empty {});
                let on_host = ports.bindings.entry(binding.port).or_default();
                on_host.push(PortBinding {
                    host_ip: binding.ip,
                    host_port: binding.host,
                });
            }
        }
        for text in &flags.expose {
            let exposed = port::exposed(text)?.into_iter();
            ports.exposed.extend(exposed.map(|port| (port, Empty {})));
        }
        Ok(ports)
    }
}

/// Returns the endpoint settings by network name. Flags such as `--ip` apply to the first network.
pub(super) fn endpoints(flags: &NetworkFlags) -> Result<BTreeMap<String, EndpointSettings>> {
    let mut endpoints = BTreeMap::new();
    if let Some(mac) = &flags.mac_address {
        list::mac(mac)?;
    }
    let default = [NetworkAttachment {
        target: "default".to_owned(),
        ..NetworkAttachment::default()
    }];
    let networks = match flags.network.as_slice() {
        [] => &default,
        networks => networks,
    };
    for (n, network) in networks.iter().enumerate() {
        let network = if n == 0 {
            with_flags(network.clone(), flags)?
        } else {
            network.clone()
        };
        let target = &network.target;
        if target.trim().is_empty() {
            return Err(BadValue::new("no name set for network"));
        }
        let is_user_defined = is_user_defined(target);
        if !is_user_defined && !network.aliases.is_empty() {
            let message = "network-scoped aliases are only supported for user-defined networks";
            return Err(BadValue::new(message));
        }
        if !is_user_defined && !network.links.is_empty() {
            let message = "links are only supported for user-defined networks";
            return Err(BadValue::new(message));
        }
        if !network.mac.is_empty() {
            list::mac(&network.mac)?;
        }
        if endpoints.contains_key(target) {
            let message = format!("network {target:?} is specified multiple times");
            return Err(BadValue::new(message));
        }
        // A single network without options only appears in `NetworkMode`.
        let is_plain = network
            == NetworkAttachment {
                target: target.clone(),
                ..NetworkAttachment::default()
            };
        if flags.network.len() != 1 || !is_plain {
            endpoints.insert(target.clone(), network.endpoint());
        }
    }
    let is_custom = |network: &NetworkAttachment| is_user_defined(&network.target);
    if networks.iter().any(is_custom) && !networks.iter().all(is_custom) {
        let message = "conflicting options: cannot attach both user-defined and non-user-defined network-modes";
        return Err(BadValue::new(message));
    }
    Ok(endpoints)
}

fn is_user_defined(target: &str) -> bool {
    !matches!(target, "" | "default" | "bridge" | "host" | "none")
        && !target.starts_with("container:")
}

fn with_flags(mut network: NetworkAttachment, flags: &NetworkFlags) -> Result<NetworkAttachment> {
    let text = |flag: &Option<String>| flag.clone().unwrap_or_default();
    let (aliases, link_local) = (flags.network_alias.clone(), flags.link_local_ip.clone());
    set_once(&mut network.aliases, aliases, "network-alias", "alias")?;
    set_once(
        &mut network.link_local,
        link_local,
        "link-local-ip",
        "link-local IP addresses",
    )?;
    set_once(&mut network.ipv4, text(&flags.ip), "ip", "IPv4 address")?;
    set_once(&mut network.ipv6, text(&flags.ip6), "ip6", "IPv6 address")?;
    let mac = text(&flags.mac_address);
    set_once(&mut network.mac, mac, "mac-address", "MAC address")?;
    // Links on the default network only appear in `HostConfig`.
    if network.target != "default" {
        network.links.clone_from(&flags.link);
    }
    Ok(network)
}

/// Stores a flag's value unless it is empty. Fails if `--network` has already set the field.
fn set_once<T: Default + PartialEq>(field: &mut T, value: T, flag: &str, name: &str) -> Result<()> {
    if value == T::default() {
        return Ok(());
    }
    if *field != T::default() {
        return Err(BadValue::new(format!(
            "conflicting options: cannot specify both --{flag} and per-network {name}"
        )));
    }
    *field = value;
    Ok(())
}

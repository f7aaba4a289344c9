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
                ports
                    .bindings
                    .entry(binding.port)
                    .or_default()
                    .push(PortBinding {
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
    if networks
        .iter()
        .any(|network| is_user_defined(&network.target))
        && networks
            .iter()
            .any(|network| !is_user_defined(&network.target))
    {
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
    let conflict = |flag: &str, what: &str| {
        BadValue::new(format!(
            "conflicting options: cannot specify both --{flag} and per-network {what}"
        ))
    };
    let lists = [
        (
            &mut network.aliases,
            &flags.network_alias,
            "network-alias",
            "alias",
        ),
        (
            &mut network.link_local,
            &flags.link_local_ip,
            "link-local-ip",
            "link-local IP addresses",
        ),
    ];
    for (own, given, flag, what) in lists {
        if !given.is_empty() {
            if !own.is_empty() {
                return Err(conflict(flag, what));
            }
            own.clone_from(given);
        }
    }
    let texts = [
        (&mut network.ipv4, &flags.ip, "ip", "IPv4 address"),
        (&mut network.ipv6, &flags.ip6, "ip6", "IPv6 address"),
        (
            &mut network.mac,
            &flags.mac_address,
            "mac-address",
            "MAC address",
        ),
    ];
    for (own, given, flag, what) in texts {
        if let Some(given) = given.as_ref().filter(|given| !given.is_empty()) {
            if !own.is_empty() {
                return Err(conflict(flag, what));
            }
            own.clone_from(given);
        }
    }
    // Links on the default network only appear in `HostConfig`.
    if network.target != "default" {
        network.links.clone_from(&flags.link);
    }
    Ok(network)
}

//! A container in its networks.

use std::{collections::BTreeMap, net::Ipv4Addr};

use crate::{
    engine::{ContainerInfo, ContainerNetwork},
    wire,
};

pub(super) fn networks(container: &ContainerInfo) -> BTreeMap<String, wire::EndpointSettings> {
    let asked = |network: &ContainerNetwork| {
        let all = &container.request.as_ref()?["NetworkingConfig"]["EndpointsConfig"];
        let sent = all.get(&network.name).or_else(|| all.get(&network.id))?;
        wire::json::from_value::<wire::EndpointSettings>(sent.clone()).ok()
    };
    let endpoint = |network: &ContainerNetwork| wire::EndpointSettings {
        endpoint_id: endpoint_id(container, network),
        dns_names: Some(dns_names(container, network)).filter(|names| !names.is_empty()),
        aliases: Some(network.aliases.clone()).filter(|a| !a.is_empty()),
        mac_address: network.mac.clone(),
        network_id: network.id.clone(),
        gateway: network.gateway.map(|g| g.to_string()).unwrap_or_default(),
        ip_address: match network.addr {
            Ipv4Addr::UNSPECIFIED => String::new(),
            addr => addr.to_string(),
        },
        ip_prefix_len: network.prefix,
        ipv6_gateway: network
            .v6
            .map(|v6| v6.gateway.to_string())
            .unwrap_or_default(),
        global_ipv6_address: network.v6.map(|v6| v6.addr.to_string()).unwrap_or_default(),
        global_ipv6_prefix_len: network.v6.map_or(0, |v6| v6.prefix),
        ..wire::EndpointSettings::default()
    };
    let endpoint = |network: &ContainerNetwork| {
        let (shown, asked) = (endpoint(network), asked(network).unwrap_or_default());
        wire::EndpointSettings {
            ipam_config: asked.ipam_config,
            links: asked.links,
            gw_priority: asked.gw_priority,
            driver_opts: asked.driver_opts,
            mac_address: if shown.mac_address.is_empty() {
                asked.mac_address
            } else {
                shown.mac_address
            },
            ..shown
        }
    };
    let networks = container.networks.iter();
    networks
        .map(|network| (network.name.clone(), endpoint(network)))
        .collect()
}

/// Tells a container's place in a network from all others; it has none before it runs.
pub(crate) fn endpoint_id(container: &ContainerInfo, network: &ContainerNetwork) -> String {
    if network.addr == Ipv4Addr::UNSPECIFIED {
        return String::new();
    }
    let half = |id: &str| hex::encode(id.bytes().cycle().take(16).collect::<Vec<u8>>());
    format!("{}{}", half(container.id.as_str()), half(&network.id))
}

/// Before API 1.45, `Aliases` also lists the short ID and the host name.
pub(super) fn add_legacy_aliases(
    networks: &mut BTreeMap<String, wire::EndpointSettings>,
    container: &ContainerInfo,
) {
    for (_, endpoint) in networks.iter_mut().filter(|(name, _)| has_dns(name)) {
        let aliases = endpoint.aliases.get_or_insert_default();
        for name in [container.id.short(), container.hostname.as_str()] {
            if !aliases.iter().any(|alias| alias == name) {
                aliases.push(name.to_owned());
            }
        }
    }
}

fn has_dns(network: &str) -> bool {
    !matches!(network, "bridge" | "host" | "none")
}

/// The names that resolve to the container in a network.
fn dns_names(container: &ContainerInfo, network: &ContainerNetwork) -> Vec<String> {
    if container.task.is_some() || !has_dns(&network.name) {
        return Vec::new();
    }
    let mut names = vec![container.name.clone()];
    names.extend(network.aliases.iter().cloned());
    names.extend([container.id.short().to_owned(), container.hostname.clone()]);
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

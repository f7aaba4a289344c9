//! The endpoints of containers in networks.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

use shoal_engine::{
    Selection, Snapshot,
    blueprint::NetworkMode,
    network::{BRIDGE, KnownNetwork},
    standalone::{Membership, Status},
};
use shoal_types::{NetworkId, spec::Lan};

use crate::{
    convert,
    server::{backend::Backend, error::ApiResult},
    wire::{self, EndpointSettings},
};

/// Returns the container's endpoints by network name, in the order in which it was connected.
pub(super) fn networks(backend: &Backend, container: &Snapshot) -> Vec<(String, EndpointSettings)> {
    let bare = |name: &str, network_id| {
        vec![(
            name.to_owned(),
            EndpointSettings {
                network_id,
                ..EndpointSettings::default()
            },
        )]
    };
    let mut endpoints = match container.desired.blueprint.network {
        NetworkMode::Host if container.is_managed => bare("host", NetworkId::HOST.to_string()),
        NetworkMode::Host => bare("host", String::new()),
        NetworkMode::None => bare("none", String::new()),
        NetworkMode::Of(_) | NetworkMode::Unresolved => Vec::new(),
        NetworkMode::Own => {
            let memberships = container.desired.networks.iter();
            memberships
                .map(|membership| endpoint(backend, container, membership))
                .collect()
        }
    };
    let requested = &container.desired.request["NetworkingConfig"]["EndpointsConfig"];
    for (name, endpoint) in &mut endpoints {
        let sent = requested
            .get(&*name)
            .or_else(|| requested.get(&endpoint.network_id));
        let sent = sent.and_then(|sent| wire::json::from_value(sent.clone()).ok());
        let sent: EndpointSettings = sent.unwrap_or_default();
        endpoint.ipam_config = sent.ipam_config;
        endpoint.links = sent.links;
        endpoint.gw_priority = sent.gw_priority;
        endpoint.driver_opts = sent.driver_opts;
        if endpoint.mac_address.is_empty() {
            endpoint.mac_address = sent.mac_address;
        }
    }
    endpoints
}

fn endpoint(
    backend: &Backend,
    container: &Snapshot,
    membership: &Membership,
) -> (String, EndpointSettings) {
    let observed = &container.observed;
    let attached = observed
        .run
        .attachment(membership)
        .filter(|_| observed.pid != 0);
    let id = attached.map_or(&membership.network, |attached| &attached.network);
    let network = known_network(backend, id);
    let name = network
        .as_ref()
        .map_or_else(|| membership.name_or_id(), |network| network.name.as_str());
    let mut endpoint = EndpointSettings {
        network_id: bridge_id(backend, name).unwrap_or_else(|| id.clone()),
        dns_names: dns_names(container, name, &membership.aliases),
        aliases: Some(membership.aliases.clone()).filter(|all| !all.is_empty()),
        ..EndpointSettings::default()
    };
    // The address of a task is fixed, so its MAC address is known after the exit too.
    let fixed = membership.addr.filter(|_| container.is_managed);
    if let Some(addr) = attached.map(|attached| attached.addr).or(fixed) {
        endpoint.mac_address = mac_address(membership.mac, addr);
    }
    if let Some(attached) = attached {
        let half = |id: &str| hex::encode(id.bytes().cycle().take(16).collect::<Vec<u8>>());
        endpoint.endpoint_id = half(container.id().as_str()) + &half(&endpoint.network_id);
        endpoint.ip_address = attached.addr.to_string();
    }
    if let Some((attached, network)) = attached.zip(network.as_ref()) {
        endpoint.ip_prefix_len = network.subnet.prefix();
        if container.is_managed || !network.internal {
            endpoint.gateway = network.gateway.to_string();
        }
        // A task's record has only IPv4 addresses.
        let addr6 = attached
            .addr6
            .or_else(|| network.derived_addr6(attached.addr));
        if let Some((addr, pool)) = addr6.zip(network.v6.as_ref()) {
            endpoint.global_ipv6_address = addr.to_string();
            endpoint.global_ipv6_prefix_len = pool.subnet.prefix();
            endpoint.ipv6_gateway = pool.gateway.to_string();
        }
        if let Some(lan) = &network.lan {
            adapt_to_lan(&mut endpoint, lan, attached.addr, addr6);
        }
    }
    (name.to_owned(), endpoint)
}

/// Shows the gateway of each address's own subnet, and omits the settings that the driver's mode does not have.
fn adapt_to_lan(
    endpoint: &mut EndpointSettings,
    lan: &Lan,
    addr: Ipv4Addr,
    addr6: Option<Ipv6Addr>,
) {
    if let Some(gateway) = lan.secondary_gateway(addr.into()) {
        endpoint.ip_prefix_len = gateway.prefix;
        if !endpoint.gateway.is_empty() {
            endpoint.gateway = gateway.addr.to_string();
        }
    }
    if let Some(gateway) = addr6.and_then(|addr| lan.secondary_gateway(addr.into())) {
        endpoint.global_ipv6_prefix_len = gateway.prefix;
        endpoint.ipv6_gateway = gateway.addr.to_string();
    }
    if lan.mode.is_routed() || endpoint.gateway.is_empty() {
        endpoint.gateway.clear();
        endpoint.ipv6_gateway.clear();
    }
    if !lan.mode.has_own_mac() {
        endpoint.mac_address.clear();
    }
}

/// Looks up a network on the node. A manager also knows the cluster networks that the node no longer has.
fn known_network(backend: &Backend, id: &str) -> Option<KnownNetwork> {
    backend.engine.networks().known(id).or_else(|| {
        let state = backend.membership.control()?.local_state();
        let network = state.network(&id.parse().ok()?)?;
        Some(KnownNetwork {
            name: network.spec.name.clone(),
            subnet: network.subnet,
            gateway: network.gateway,
            v6: convert::pool6(network),
            internal: network.spec.internal,
            lan: None,
        })
    })
}

/// For `bridge`, returns the ID under which it is listed: the swarm's on a manager, otherwise the node's own.
fn bridge_id(backend: &Backend, name: &str) -> Option<String> {
    if name != BRIDGE {
        return None;
    }
    let state = backend
        .membership
        .control()
        .map(|control| control.local_state());
    let of_swarm = state.and_then(|state| Some(state.network_named(BRIDGE)?.id.to_string()));
    of_swarm.or_else(|| Some(backend.engine.networks().find(BRIDGE)?.id.clone()))
}

/// Formats the requested MAC address, or the one derived from the IP address.
fn mac_address(requested: Option<[u8; 6]>, addr: Ipv4Addr) -> String {
    let [a, b, c, d] = addr.octets();
    let octets = requested.unwrap_or([2, 0x42, a, b, c, d]);
    octets.map(|octet| format!("{octet:02x}")).join(":")
}

/// Returns the mode that the container was created with. Later connects and disconnects do not change it.
pub(super) fn network_mode(
    container: &Snapshot,
    networks: &[(String, EndpointSettings)],
) -> String {
    let mode = match container.desired.request["HostConfig"]["NetworkMode"].as_str() {
        Some("" | "default") => BRIDGE,
        Some(mode) => mode,
        None => networks
            .first()
            .map_or("default", |(name, _)| name.as_str()),
    };
    mode.to_owned()
}

/// Returns the containers of this node that are connected to a network, by container ID.
pub(crate) async fn network_members(
    backend: &Backend,
    network: &str,
) -> ApiResult<BTreeMap<String, wire::NetworkContainer>> {
    let cidr = |addr: String, prefix| {
        if addr.is_empty() {
            addr
        } else {
            format!("{addr}/{prefix}")
        }
    };
    let member = |container: &Snapshot| {
        let mut endpoints = networks(backend, container).into_iter();
        let (_, endpoint) = endpoints.find(|(_, endpoint)| endpoint.network_id == network)?;
        let member = wire::NetworkContainer {
            name: container.name().to_owned(),
            mac_address: if endpoint.ip_address.is_empty() {
                String::new()
            } else {
                endpoint.mac_address
            },
            endpoint_id: endpoint.endpoint_id,
            ipv4_address: cidr(endpoint.ip_address, endpoint.ip_prefix_len),
            ipv6_address: cidr(
                endpoint.global_ipv6_address,
                endpoint.global_ipv6_prefix_len,
            ),
        };
        Some((container.id().to_string(), member))
    };
    let containers = backend.engine.containers(Selection::All).await?;
    let living = containers
        .iter()
        .filter(|container| container.status() != Status::Exited);
    Ok(living.filter_map(member).collect())
}

/// Before API 1.45, `Aliases` also lists the short ID and the host name.
pub(super) fn add_legacy_aliases(
    networks: &mut BTreeMap<String, EndpointSettings>,
    container: &Snapshot,
) {
    for (_, endpoint) in networks.iter_mut().filter(|(name, _)| has_dns(name)) {
        let aliases = endpoint.aliases.get_or_insert_default();
        for name in [container.id().short(), container.hostname.as_str()] {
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
fn dns_names(container: &Snapshot, network: &str, aliases: &[String]) -> Option<Vec<String>> {
    if container.is_managed || !has_dns(network) {
        return None;
    }
    let mut names = vec![container.name().to_owned()];
    names.extend_from_slice(aliases);
    names.extend([
        container.id().short().to_owned(),
        container.hostname.clone(),
    ]);
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    Some(names)
}

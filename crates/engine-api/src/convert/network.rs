//! Converts networks to and from Docker's JSON.

use std::{fmt::Display, net::IpAddr};

use shoal_api_types::convert::{
    Result, SpecError, created, dns_name, only_empty, updated, version,
};
use shoal_engine::network::{LocalNetwork, NewNetwork, NewPool6, Pool6};
use shoal_types::{
    NetworkId, extension::NetworkSpecExtensions, object::Network, spec::NetworkSpec,
    wire::NetworkAssignment,
};

use super::{ipam::addresses, overlay_ipv6};
use crate::wire;

const OVERLAY: &str = "overlay";
/// The minimum MTU is that of IPv4 (RFC 791). Traffic between nodes adds 70 bytes of headers.
const MIN_MTU: u16 = 68 + 70;

/// The maximum length of a local network's name, which is that of a file name.
const MAX_NAME: usize = 255;

/// The ID of the network `none`.
const NO_NETWORK: &str = "nonetworkatall00000000000";

pub(crate) fn network_spec(request: wire::NetworkCreate) -> Result<NetworkSpec> {
    dns_name(&request.name, "Name")?;
    if matches!(request.name.as_str(), "host" | "none" | "default") {
        let message = format!(
            "operation is not permitted on predefined {} network",
            request.name
        );
        return Err(SpecError::invalid("Name", message));
    }
    // `bridge` arrives here with the scope `swarm`, or from a daemon that has no local networks.
    if !matches!(request.driver.as_str(), "" | "bridge" | "overlay") {
        let message = format!(
            "the network driver {} is not supported, and Shoal has no network plugins: use bridge or overlay",
            request.driver
        );
        return Err(SpecError::invalid("Driver", message));
    }
    if !matches!(request.scope.as_str(), "" | "swarm") {
        let message = format!("a network cannot have the scope {:?}", request.scope);
        return Err(SpecError::invalid("Scope", message));
    }
    check_supported(&request)?;
    let addresses = addresses(request.ipam.unwrap_or_default())?;
    let mut extensions = NetworkSpecExtensions::default();
    extensions.subnet6 = overlay_ipv6::subnet(request.enable_ipv6 == Some(true), &addresses)?;
    Ok(NetworkSpec {
        name: request.name,
        labels: request.labels,
        driver: OVERLAY.to_owned(),
        driver_options: request.options,
        internal: request.internal,
        attachable: request.attachable,
        ingress: request.ingress,
        ipam: addresses.v4,
        set_aside: addresses.set_aside,
        ipam_options: addresses.options,
        extensions,
    })
}

/// Refuses settings that no network driver supports.
fn check_supported(request: &wire::NetworkCreate) -> Result<()> {
    if request.enable_ipv4 == Some(false) {
        return Err(SpecError::unsupported(
            "EnableIPv4",
            "networks always have IPv4 addresses",
        ));
    }
    let config_only = "Shoal has no configuration-only networks";
    only_empty(&request.config_only, "ConfigOnly", config_only)?;
    let config_from = request.config_from.clone().unwrap_or_default();
    only_empty(&config_from, "ConfigFrom", config_only)?;
    if let Some(mtu) = request.options.get(NetworkSpec::MTU) {
        // As in Docker, 0 selects the default.
        let is_good = |mtu: u16| mtu == 0 || mtu >= MIN_MTU;
        if !mtu.parse().is_ok_and(is_good) {
            return Err(SpecError::invalid(
                format!("Options.{}", NetworkSpec::MTU),
                format!("invalid MTU value: {mtu}: use {MIN_MTU} to {}", u16::MAX),
            ));
        }
    }
    Ok(())
}

/// Returns the local network to create, and a warning about settings that have no effect.
pub(crate) fn new_network(request: wire::NetworkCreate) -> Result<(NewNetwork, String)> {
    let taken = ["host", "none", "default", "bridge"];
    if taken.contains(&request.name.as_str()) {
        let message = format!(
            "operation is not permitted on predefined {} network",
            request.name
        );
        return Err(SpecError::forbidden("Name", message));
    }
    let is_good = |b: u8| b.is_ascii_alphanumeric() || b"_.- ".contains(&b);
    let begins_well = request
        .name
        .starts_with(|c: char| c.is_ascii_alphanumeric());
    if !begins_well || !request.name.bytes().all(is_good) || request.name.len() > MAX_NAME {
        let shown: String = request.name.chars().take(MAX_NAME).collect();
        let message = format!(
            "invalid network name {shown:?}: it must begin with a letter or a digit, and may contain letters, digits, spaces, \"_\", \".\" and \"-\", \
             up to {MAX_NAME} characters"
        );
        return Err(SpecError::invalid("Name", message));
    }
    check_supported(&request)?;
    let known = |option: &&String| NewNetwork::OPTIONS.contains(&option.as_str());
    let mut warnings: Vec<String> = request
        .options
        .keys()
        .filter(|option| !known(option))
        .map(|option| format!("the option {option} has no effect"))
        .collect();
    let addresses = addresses(request.ipam.unwrap_or_default())?;
    let has_v6 = request.enable_ipv6 == Some(true);
    if !has_v6 && addresses.v6 != NewPool6::default() {
        warnings.push("the IPv6 subnet has no effect without EnableIPv6 (--ipv6)".to_owned());
    }
    let new = NewNetwork {
        name: request.name,
        subnet: addresses.v4.subnet,
        gateway: addresses.v4.gateway,
        range: addresses.v4.range,
        v6: has_v6.then_some(addresses.v6),
        ipam_options: addresses.options,
        set_aside: addresses.set_aside,
        internal: request.internal,
        attachable: request.attachable,
        labels: request.labels,
        options: request.options,
    };
    Ok((new, warnings.join("; ")))
}

/// Returns a warning about settings that are accepted but changed or ignored.
pub(crate) fn network_warnings(request: &wire::NetworkCreate) -> String {
    let mut warnings = Vec::new();
    if matches!(request.driver.as_str(), "" | "bridge") {
        warnings.push("the network uses the overlay driver and spans the swarm".to_owned());
    }
    // Docker's driver also ignores unknown options.
    let known = [
        NetworkSpec::MTU,
        NetworkSpec::VXLAN_IDS,
        NetworkSpec::ENCRYPTED,
    ];
    let known = |option: &&String| known.contains(&option.as_str());
    for option in request.options.keys().filter(|option| !known(option)) {
        warnings.push(format!("the overlay driver has no option {option}"));
    }
    warnings.join("; ")
}

/// Returns the fields that all networks have in common, with Docker's defaults for the rest.
fn inspect(name: &str, id: &str, scope: &str, driver: &str) -> wire::NetworkInspect {
    wire::NetworkInspect {
        name: name.to_owned(),
        id: id.to_owned(),
        scope: scope.to_owned(),
        driver: driver.to_owned(),
        enable_ipv4: true,
        ipam: ipam(Vec::new(), None),
        options: Some(wire::Map::new()),
        labels: Some(wire::Map::new()),
        ..wire::NetworkInspect::default()
    }
}

fn ipam(config: Vec<wire::IpamConfig>, options: Option<wire::Map>) -> wire::Ipam {
    wire::Ipam {
        driver: "default".to_owned(),
        options,
        config: Some(config),
    }
}

fn pool<N: Display>(subnet: N, range: Option<N>, gateway: impl Display) -> wire::IpamConfig {
    wire::IpamConfig {
        subnet: subnet.to_string(),
        ip_range: range.map(|range| range.to_string()).unwrap_or_default(),
        gateway: gateway.to_string(),
        aux_address: wire::Map::new(),
    }
}

/// Returns the IPv6 subnet and gateway of a swarm network.
pub(crate) fn pool6(network: &Network) -> Option<Pool6> {
    Some(Pool6 {
        subnet: network.spec.extensions.subnet6?,
        gateway: network.addr6(network.gateway)?,
        range: None,
    })
}

/// Lists the IPv4 pool, then the IPv6 pool.
fn both_pools(v4: wire::IpamConfig, v6: Option<&Pool6>) -> Vec<wire::IpamConfig> {
    let v6 = v6.map(|v6| pool(v6.subnet, v6.range, v6.gateway));
    std::iter::once(v4).chain(v6).collect()
}

/// Converts a swarm network, without its containers.
pub(crate) fn network_inspect(network: &Network) -> wire::NetworkInspect {
    let spec = &network.spec;
    let mut pool = pool(network.subnet, spec.ipam.range, network.gateway);
    for (name, addr) in &spec.set_aside {
        pool.aux_address.insert(name.clone(), addr.to_string());
    }
    wire::NetworkInspect {
        created: created(&network.meta),
        enable_ipv6: spec.extensions.subnet6.is_some(),
        ipam: ipam(
            both_pools(pool, pool6(network).as_ref()),
            spec.ipam_options.clone(),
        ),
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: spec.ingress,
        options: Some(options(network)),
        labels: Some(spec.labels.clone()),
        ..inspect(&spec.name, network.id.as_str(), "swarm", &spec.driver)
    }
}

/// Converts a local network, without its containers.
pub(crate) fn bridge_network(network: &LocalNetwork) -> wire::NetworkInspect {
    let set_aside = |is_v6: bool| {
        let here = network.set_aside.iter();
        let here = here.filter(|(_, addr)| IpAddr::is_ipv6(addr) == is_v6);
        here.map(|(name, addr)| (name.clone(), addr.to_string()))
            .collect()
    };
    let v4 = wire::IpamConfig {
        aux_address: set_aside(false),
        ..pool(network.subnet, network.range, network.gateway)
    };
    let v6 = network.v6.as_ref().map(|v6| wire::IpamConfig {
        aux_address: set_aside(true),
        ..pool(v6.subnet, v6.range, v6.gateway)
    });
    let pools = std::iter::once(v4).chain(v6).collect();
    wire::NetworkInspect {
        created: network.created.into(),
        enable_ipv6: network.v6.is_some(),
        ipam: ipam(pools, network.ipam_options.clone()),
        internal: network.internal,
        attachable: network.attachable,
        options: Some(network.options.clone()),
        labels: Some(network.labels.clone()),
        ..inspect(&network.name, &network.id, "local", "bridge")
    }
}

/// Converts a swarm network from the assignment that a worker has for it.
pub(crate) fn assigned_network(
    network: &NetworkAssignment,
    v6: Option<&Pool6>,
) -> wire::NetworkInspect {
    let driver = match network.name.as_str() {
        "bridge" => "bridge",
        _ => OVERLAY,
    };
    let vxlan_id = (NetworkSpec::VXLAN_IDS.to_owned(), network.vni.to_string());
    wire::NetworkInspect {
        enable_ipv6: v6.is_some(),
        ipam: ipam(
            both_pools(pool(network.subnet, None, network.gateway), v6),
            None,
        ),
        internal: network.internal,
        ingress: network.ingress,
        options: Some([vxlan_id].into()),
        ..inspect(&network.name, network.id.as_str(), "swarm", driver)
    }
}

/// Returns `host` and `none`, which exist on every node. Services cannot use `none`.
pub(crate) fn builtin_networks() -> [wire::NetworkInspect; 2] {
    [
        inspect("host", NetworkId::HOST.as_str(), "local", "host"),
        inspect("none", NO_NETWORK, "local", "null"),
    ]
}

/// Returns whether every new cluster has a network with this name.
pub(crate) fn is_predefined(name: &str) -> bool {
    matches!(name, "bridge" | "ingress")
}

/// Converts a network for a task's `NetworksAttachments`.
pub(crate) fn swarm_network(network: &Network) -> wire::SwarmNetwork {
    let pool = pool(network.subnet, network.spec.ipam.range, network.gateway);
    let ipam = wire::SwarmIpam {
        driver: wire::DriverConfig {
            name: "default".to_owned(),
            options: wire::Map::new(),
        },
        configs: both_pools(pool, pool6(network).as_ref())
            .into_iter()
            .map(|pool| wire::SwarmIpamConfig {
                subnet: pool.subnet,
                range: pool.ip_range,
                gateway: pool.gateway,
            })
            .collect(),
    };
    wire::SwarmNetwork {
        id: network.id.to_string(),
        version: version(&network.meta),
        created_at: created(&network.meta),
        updated_at: updated(&network.meta),
        spec: wire::SwarmNetworkSpec {
            name: network.spec.name.clone(),
            labels: network.spec.labels.clone(),
            driver_configuration: Some(wire::DriverConfig {
                name: network.spec.driver.clone(),
                options: network.spec.driver_options.clone(),
            }),
            ipv6_enabled: network.spec.extensions.subnet6.is_some(),
            internal: network.spec.internal,
            attachable: network.spec.attachable,
            ingress: network.spec.ingress,
            ipam_options: Some(ipam.clone()),
            scope: "swarm".to_owned(),
        },
        driver_state: wire::DriverConfig {
            name: network.spec.driver.clone(),
            options: options(network),
        },
        ipam_options: Some(ipam),
    }
}

/// Returns the user's options, plus the VXLAN ID under Docker's key.
fn options(network: &Network) -> wire::Map {
    let mut options = network.spec.driver_options.clone();
    options.insert(NetworkSpec::VXLAN_IDS.to_owned(), network.vni.to_string());
    options
}

//! Converts networks to and from Docker's JSON.

use std::{fmt::Display, net::IpAddr};

use shoal_api_types::convert::{Result, SpecError, created, dns_name, updated, version};
use shoal_engine::network::{KnownNetwork, LocalDriver, LocalNetwork, NewNetwork, NewPool6, Pool6};
use shoal_types::{
    NetworkId,
    extension::NetworkSpecExtensions,
    object::Network,
    spec::{LanDriver, NetworkSpec, SwarmLan},
    wire::NetworkAssignment,
};

use super::{ipam::addresses, network_driver, overlay_ipv6};
use crate::wire;

const OVERLAY: &str = "overlay";
/// The minimum MTU is that of IPv4 (RFC 791). Traffic between nodes adds 70 bytes of headers.
const MIN_MTU: u16 = 68 + 70;

/// The maximum length of a local network's name, which is that of a file name.
pub(super) const MAX_NAME: usize = 255;

/// The ID of the network `none`.
const NO_NETWORK: &str = "nonetworkatall00000000000";

pub(crate) fn network_spec(request: wire::NetworkCreate) -> Result<NetworkSpec> {
    dns_name(&request.name, &request.labels)?;
    if matches!(request.name.as_str(), "host" | "none" | "default") {
        let message = format!(
            "operation is not permitted on predefined {} network",
            request.name
        );
        return Err(SpecError::invalid("Name", message));
    }
    // `bridge` arrives here with the scope `swarm`, or from a daemon that has no local networks.
    let lan = network_driver::swarm_lan(&request)?;
    if lan.is_none() && !matches!(request.driver.as_str(), "" | "bridge" | "overlay") {
        let message = format!(
            "the network driver {} is not supported, and Shoal has no network plugins: use bridge, overlay, macvlan or ipvlan",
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
    if !addresses.secondary.is_empty() || !addresses.secondary6.is_empty() {
        let message = "a swarm network can have only one IPv4 and one IPv6 subnet, unless it uses --config-from";
        return Err(SpecError::unsupported("IPAM.Config", message));
    }
    // Declarative clients recreate a network whose driver is not the one that they asked for.
    let is_bridge = request.driver == "bridge" && request.scope == "swarm" && !request.ingress;
    let driver = if lan.is_some() || is_bridge {
        request.driver
    } else {
        OVERLAY.to_owned()
    };
    let mut extensions = NetworkSpecExtensions::default();
    extensions.lan = lan;
    extensions.subnet6 = overlay_ipv6::subnet(request.enable_ipv6 == Some(true), &addresses)?;
    Ok(NetworkSpec {
        name: request.name,
        labels: request.labels,
        driver,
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
pub(crate) fn new_network(
    request: wire::NetworkCreate,
    driver: LocalDriver,
) -> Result<(NewNetwork, String)> {
    let taken = ["host", "none", "default", "bridge"];
    if taken.contains(&request.name.as_str()) {
        let message = format!(
            "operation is not permitted on predefined {} network",
            request.name
        );
        return Err(SpecError::forbidden("Name", message));
    }
    let is_bad = |c: char| c.is_control() || c == '/';
    if matches!(request.name.trim(), "" | "." | "..")
        || request.name.contains(is_bad)
        || request.name.len() > MAX_NAME
    {
        let shown: String = request.name.chars().take(MAX_NAME).collect();
        let message = format!(
            "invalid network name {shown:?}: use 1 to {MAX_NAME} bytes, without slashes or control characters"
        );
        return Err(SpecError::invalid("Name", message));
    }
    check_supported(&request)?;
    let config_from = network_driver::config_from(&request)?;
    let known = |option: &&String| match driver {
        LocalDriver::Bridge => NewNetwork::OPTIONS.contains(&option.as_str()),
        LocalDriver::Lan(driver) => is_lan_option(driver, option),
        LocalDriver::ConfigOnly => true,
    };
    let mut warnings: Vec<String> = request
        .options
        .keys()
        .filter(|option| !known(option))
        .map(|option| format!("the option {option} has no effect"))
        .collect();
    let mut addresses = addresses(request.ipam.unwrap_or_default())?;
    let has_v6 = request.enable_ipv6 == Some(true);
    if !has_v6 && addresses.v6 != NewPool6::default() {
        addresses.secondary6.clear();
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
        driver,
        secondary: addresses.secondary,
        secondary6: addresses.secondary6,
        config_from,
    };
    Ok((new, warnings.join("; ")))
}

fn is_lan_option(driver: LanDriver, option: &str) -> bool {
    option == NetworkSpec::MTU || driver.options().contains(&option)
}

/// Returns a warning about settings that are accepted but changed or ignored.
pub(crate) fn network_warnings(request: &wire::NetworkCreate) -> String {
    let mut warnings = Vec::new();
    if matches!(request.driver.as_str(), "" | "bridge") {
        warnings.push("the network spans the swarm, like an overlay network".to_owned());
    }
    // Docker's driver also ignores unknown options.
    let known = [
        NetworkSpec::MTU,
        NetworkSpec::VXLAN_IDS,
        NetworkSpec::ENCRYPTED,
    ];
    let lan = LanDriver::named(&request.driver);
    let known = |option: &&String| match lan {
        Some(driver) => is_lan_option(driver, option),
        None => known.contains(&option.as_str()),
    };
    let driver = lan.map_or(OVERLAY, LanDriver::name);
    for option in request.options.keys().filter(|option| !known(option)) {
        warnings.push(format!("the {driver} driver has no option {option}"));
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

/// Lists the pools of a swarm network. With `ConfigFrom`, only the nodes know them.
fn swarm_pools(network: &Network, v4: wire::IpamConfig) -> Vec<wire::IpamConfig> {
    if network.spec.is_configured_per_node() {
        return Vec::new();
    }
    both_pools(v4, pool6(network).as_ref())
}

/// Converts a swarm network, without its containers.
pub(crate) fn network_inspect(network: &Network) -> wire::NetworkInspect {
    let spec = &network.spec;
    let config_from = spec.extensions.lan.as_ref().and_then(SwarmLan::config_from);
    let mut pool = pool(network.subnet, spec.ipam.range, network.gateway);
    for (name, addr) in &spec.set_aside {
        pool.aux_address.insert(name.clone(), addr.to_string());
    }
    wire::NetworkInspect {
        created: created(&network.meta),
        enable_ipv6: spec.extensions.subnet6.is_some(),
        ipam: ipam(swarm_pools(network, pool), spec.ipam_options.clone()),
        config_from: wire::ConfigReference {
            network: config_from.unwrap_or_default().to_owned(),
        },
        internal: spec.internal,
        attachable: spec.attachable,
        ingress: spec.ingress,
        options: Some(options(network)),
        labels: Some(spec.labels.clone()),
        ..inspect(&spec.name, network.id.as_str(), "swarm", &spec.driver)
    }
}

/// Converts a local network, without its containers.
pub(crate) fn local_network(network: &LocalNetwork) -> wire::NetworkInspect {
    let set_aside = |is_inside: &dyn Fn(IpAddr) -> bool| -> wire::Map {
        let here = network.set_aside.iter();
        let here = here.filter(|(_, addr)| is_inside(**addr));
        here.map(|(name, addr)| (name.clone(), addr.to_string()))
            .collect()
    };
    let v4 = network.pools().map(|v4| wire::IpamConfig {
        aux_address: set_aside(&|addr| matches!(addr, IpAddr::V4(a) if v4.subnet.contains(a))),
        ..pool(v4.subnet, v4.range, v4.gateway)
    });
    let v6 = network.pools6().map(|v6| wire::IpamConfig {
        aux_address: set_aside(&|addr| matches!(addr, IpAddr::V6(a) if v6.subnet.contains(a))),
        ..pool(v6.subnet, v6.range, v6.gateway)
    });
    let pools = v4.chain(v6).collect();
    wire::NetworkInspect {
        created: network.created.into(),
        enable_ipv6: network.v6.is_some(),
        ipam: ipam(pools, network.ipam_options.clone()),
        internal: network.internal,
        attachable: network.attachable,
        options: Some(network.shown_options()),
        labels: Some(network.labels.clone()),
        config_only: network.driver == LocalDriver::ConfigOnly,
        config_from: wire::ConfigReference {
            network: network.config_from.clone(),
        },
        ..inspect(&network.name, &network.id, "local", network.driver.name())
    }
}

/// Converts a swarm network from the assignment that a worker has for it.
pub(crate) fn assigned_network(
    network: &NetworkAssignment,
    known: Option<&KnownNetwork>,
) -> wire::NetworkInspect {
    let v6 = known.and_then(|known| known.v6.as_ref());
    let lan = known.and_then(|known| known.lan.as_ref());
    let driver = match lan {
        Some(lan) => lan.mode.driver().name(),
        None if network.name == "bridge" => "bridge",
        None => OVERLAY,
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
        options: Some(lan.is_none().then_some(vxlan_id).into_iter().collect()),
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
        configs: swarm_pools(network, pool)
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
    if network.spec.extensions.lan.is_none() {
        options.insert(NetworkSpec::VXLAN_IDS.to_owned(), network.vni.to_string());
    }
    options
}

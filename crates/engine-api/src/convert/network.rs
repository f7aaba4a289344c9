//! Converts networks to and from Docker's JSON.

use std::net::IpAddr;

use shoal_api_types::convert::{
    Result, SpecError, created, dns_name, only_empty, updated, version,
};
use shoal_engine::network::{NewNetwork, NewPool6};
use shoal_types::{NetworkId, object::Network, spec::NetworkSpec, wire::NetworkAssignment};

use super::ipam::addresses;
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
    let only_v4 = "swarm networks have IPv4 addresses only";
    let enable_ipv6 = request.enable_ipv6.unwrap_or(false);
    only_empty(&enable_ipv6, "EnableIPv6", only_v4)?;
    let addresses = addresses(request.ipam.unwrap_or_default())?;
    only_empty(&addresses.v6, "IPAM.Config", only_v4)?;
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
        extensions: Default::default(),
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

/// Converts a swarm network, without its containers.
pub(crate) fn network_inspect(network: &Network) -> wire::NetworkInspect {
    wire::NetworkInspect {
        name: network.spec.name.clone(),
        id: network.id.to_string(),
        created: created(&network.meta),
        scope: "swarm".to_owned(),
        driver: network.spec.driver.clone(),
        enable_ipv4: true,
        enable_ipv6: false,
        ipam: wire::Ipam {
            driver: "default".to_owned(),
            options: network.spec.ipam_options.clone(),
            config: Some(vec![wire::IpamConfig {
                subnet: network.subnet.to_string(),
                ip_range: network
                    .spec
                    .ipam
                    .range
                    .map(|r| r.to_string())
                    .unwrap_or_default(),
                gateway: network.gateway.to_string(),
                aux_address: network
                    .spec
                    .set_aside
                    .iter()
                    .map(|(name, addr)| (name.clone(), addr.to_string()))
                    .collect(),
            }]),
        },
        internal: network.spec.internal,
        attachable: network.spec.attachable,
        ingress: network.spec.ingress,
        config_from: wire::ConfigReference::default(),
        config_only: false,
        containers: None,
        options: Some(options(network)),
        labels: Some(network.spec.labels.clone()),
        peers: Vec::new(),
        services: std::collections::BTreeMap::new(),
    }
}

/// Converts a local network, without its containers.
pub(crate) fn bridge_network(
    network: &shoal_engine::network::LocalNetwork,
) -> wire::NetworkInspect {
    let set_aside = |is_v6: bool| {
        let here = network.set_aside.iter();
        let here = here.filter(|(_, addr)| IpAddr::is_ipv6(addr) == is_v6);
        here.map(|(name, addr)| (name.clone(), addr.to_string()))
            .collect()
    };
    let v4 = wire::IpamConfig {
        subnet: network.subnet.to_string(),
        ip_range: network
            .range
            .map(|range| range.to_string())
            .unwrap_or_default(),
        gateway: network.gateway.to_string(),
        aux_address: set_aside(false),
    };
    let v6 = network.v6.as_ref().map(|pool| wire::IpamConfig {
        subnet: pool.subnet.to_string(),
        ip_range: pool
            .range
            .map(|range| range.to_string())
            .unwrap_or_default(),
        gateway: pool.gateway.to_string(),
        aux_address: set_aside(true),
    });
    wire::NetworkInspect {
        name: network.name.clone(),
        id: network.id.clone(),
        created: network.created.into(),
        scope: "local".to_owned(),
        driver: "bridge".to_owned(),
        enable_ipv4: true,
        enable_ipv6: network.v6.is_some(),
        ipam: wire::Ipam {
            driver: "default".to_owned(),
            options: network.ipam_options.clone(),
            config: Some(std::iter::once(v4).chain(v6).collect()),
        },
        internal: network.internal,
        attachable: network.attachable,
        options: Some(network.options.clone()),
        labels: Some(network.labels.clone()),
        ..wire::NetworkInspect::default()
    }
}

/// Converts a swarm network from the assignment that a worker has for it.
pub(crate) fn assigned_network(network: &NetworkAssignment) -> wire::NetworkInspect {
    wire::NetworkInspect {
        name: network.name.clone(),
        id: network.id.to_string(),
        scope: "swarm".to_owned(),
        driver: if network.name == "bridge" {
            "bridge"
        } else {
            "overlay"
        }
        .to_owned(),
        enable_ipv4: true,
        ipam: wire::Ipam {
            driver: "default".to_owned(),
            options: None,
            config: Some(vec![wire::IpamConfig {
                subnet: network.subnet.to_string(),
                gateway: network.gateway.to_string(),
                ..wire::IpamConfig::default()
            }]),
        },
        internal: network.internal,
        ingress: network.ingress,
        options: Some(wire::Map::from([(
            NetworkSpec::VXLAN_IDS.to_owned(),
            network.vni.to_string(),
        )])),
        labels: Some(wire::Map::new()),
        ..wire::NetworkInspect::default()
    }
}

/// Returns `host` and `none`, which exist on every node. Services cannot use `none`.
pub(crate) fn own_networks() -> [wire::NetworkInspect; 2] {
    let own = |name: &str, id: &str, driver: &str| wire::NetworkInspect {
        name: name.to_owned(),
        id: id.to_owned(),
        scope: "local".to_owned(),
        driver: driver.to_owned(),
        enable_ipv4: true,
        ipam: wire::Ipam {
            driver: "default".to_owned(),
            options: None,
            config: Some(Vec::new()),
        },
        options: Some(wire::Map::new()),
        labels: Some(wire::Map::new()),
        ..wire::NetworkInspect::default()
    };
    [
        own("host", NetworkId::HOST.as_str(), "host"),
        own("none", NO_NETWORK, "null"),
    ]
}

/// Returns whether every new cluster has a network with this name.
pub(crate) fn is_predefined(name: &str) -> bool {
    matches!(name, "bridge" | "ingress")
}

/// Converts a network for a task's `NetworksAttachments`.
pub(crate) fn swarm_network(network: &Network) -> wire::SwarmNetwork {
    let ipam = wire::SwarmIpam {
        driver: wire::DriverConfig {
            name: "default".to_owned(),
            options: wire::Map::new(),
        },
        configs: vec![wire::SwarmIpamConfig {
            subnet: network.subnet.to_string(),
            range: network
                .spec
                .ipam
                .range
                .map(|r| r.to_string())
                .unwrap_or_default(),
            gateway: network.gateway.to_string(),
        }],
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
            ipv6_enabled: false,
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

//! Networks, in both directions.

use std::net::IpAddr;

use shoal_engine::network::{NewNetwork, NewPool6};
use shoal_types::{NetworkId, object::Network, spec::NetworkSpec};

use super::{Result, SpecError, created, dns_name, ipam::addresses, only_empty, updated, version};
use crate::{engine::LocalNetwork, wire};

const OVERLAY: &str = "overlay";
/// What every link must take (RFC 791), and 70 bytes of headers around it on the way between nodes.
const LEAST_MTU: u16 = 68 + 70;

/// Longest name of a network of one node: that of a file.
const MOST_NAME: usize = 255;

/// The id of the network `none`.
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
    // A daemon without containers of its own has no network of its own either.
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
    only_possible(&request)?;
    let only_v4 = "networks of the swarm have IPv4 addresses only";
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

/// Refuses what no network can be.
fn only_possible(request: &wire::NetworkCreate) -> Result<()> {
    if request.enable_ipv4 == Some(false) {
        return Err(SpecError::unsupported(
            "EnableIPv4",
            "networks always have IPv4 addresses",
        ));
    }
    let config_only = "networks are not made from the configuration of others";
    only_empty(&request.config_only, "ConfigOnly", config_only)?;
    let config_from = request.config_from.clone().unwrap_or_default();
    only_empty(&config_from, "ConfigFrom", config_only)?;
    if let Some(mtu) = request.options.get(NetworkSpec::MTU) {
        // 0 stands for the default, as in Docker.
        let is_good = |mtu: u16| mtu == 0 || mtu >= LEAST_MTU;
        if !mtu.parse().is_ok_and(is_good) {
            return Err(SpecError::invalid(
                format!("Options.{}", NetworkSpec::MTU),
                format!("invalid MTU value: {mtu}: use {LEAST_MTU} to {}", u16::MAX),
            ));
        }
    }
    Ok(())
}

/// A network of this node, and what of the request has no effect on it.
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
    if !begins_well || !request.name.bytes().all(is_good) || request.name.len() > MOST_NAME {
        let shown: String = request.name.chars().take(MOST_NAME).collect();
        let message = format!(
            "invalid network name {shown:?}: it begins with a letter or a digit, and has letters, digits, blanks, \"_\", \".\" and \"-\", \
             {MOST_NAME} at the most"
        );
        return Err(SpecError::invalid("Name", message));
    }
    only_possible(&request)?;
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
        warnings.push("the subnet of IPv6 has no effect without EnableIPv6 (--ipv6)".to_owned());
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

/// What of a request that is granted is otherwise than its words.
pub(crate) fn network_warnings(request: &wire::NetworkCreate) -> String {
    let mut warnings = Vec::new();
    if matches!(request.driver.as_str(), "" | "bridge") {
        warnings.push("the network is of the driver overlay and spans the swarm".to_owned());
    }
    // Docker's driver passes over what it does not know, too.
    let known = [
        NetworkSpec::MTU,
        NetworkSpec::VXLAN_IDS,
        NetworkSpec::ENCRYPTED,
    ];
    let known = |option: &&String| known.contains(&option.as_str());
    for option in request.options.keys().filter(|option| !known(option)) {
        warnings.push(format!("the driver overlay has no option {option}"));
    }
    warnings.join("; ")
}

/// As `GET /networks/{id}` writes it; lists have no containers.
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

/// The same, of one of the node's own.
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

/// The same, of a network of the swarm that this node knows no more of.
pub(crate) fn local_network(network: LocalNetwork) -> wire::NetworkInspect {
    wire::NetworkInspect {
        name: network.name,
        id: network.id.to_string(),
        scope: "swarm".to_owned(),
        driver: network.driver,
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

/// The networks that every node has of its own, whatever the cluster has: `host`, and `none`, which no service can be in.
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

/// The networks that every cluster begins with.
pub(crate) fn is_predefined(name: &str) -> bool {
    matches!(name, "bridge" | "ingress")
}

/// As a task shows the networks it is in.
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

/// The user's options and the VXLAN id, under the name that Docker gives it.
fn options(network: &Network) -> wire::Map {
    let mut options = network.spec.driver_options.clone();
    options.insert(NetworkSpec::VXLAN_IDS.to_owned(), network.vni.to_string());
    options
}

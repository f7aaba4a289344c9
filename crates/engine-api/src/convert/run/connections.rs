//! A container's networks, links and published ports.

use std::{collections::BTreeSet, net::IpAddr};

use shoal_api_types::convert::{Result, SpecError, interface_sysctls};
use shoal_engine::{
    NetworkChoice, NetworkRequest, blueprint::PortBinding, datapath::EndpointOptions,
};
use shoal_types::spec::Protocol;

use crate::wire;

pub(super) fn network(mode: &str, config: wire::NetworkingConfig) -> Result<NetworkChoice> {
    if let Some(other) = mode.strip_prefix("container:") {
        if other.is_empty() {
            let message = "invalid network mode: name a container, as in container:NAME";
            return Err(SpecError::invalid("HostConfig.NetworkMode", message));
        }
        return Ok(NetworkChoice::Of(other.to_owned()));
    }
    let mut endpoints = config.endpoints_config;
    let mode = if mode.is_empty() && !endpoints.contains_key("") {
        "default"
    } else {
        mode
    };
    let first = match mode {
        "host" => return Ok(NetworkChoice::Host),
        "none" => return Ok(NetworkChoice::None),
        "" | "default" => "bridge",
        name => name,
    };
    let own = endpoints.remove(mode).or_else(|| endpoints.remove(first));
    // If the request lists only other networks, the default network is not added.
    let skips_default = matches!(mode, "" | "default") && own.is_none() && !endpoints.is_empty();
    let own = (!skips_default).then(|| (first.to_owned(), own.unwrap_or_default()));
    let all = own.into_iter().chain(endpoints);
    let requests = all.map(|(name, endpoint)| network_request(name, endpoint));
    Ok(NetworkChoice::Own(requests.collect::<Result<_>>()?))
}

pub(crate) fn network_request(
    network: String,
    endpoint: wire::EndpointSettings,
) -> Result<NetworkRequest> {
    let field = |name: &str| format!("NetworkingConfig.EndpointsConfig.{network}.{name}");
    let request = super::document(&endpoint).into();
    let ipam = endpoint.ipam_config.map(wire::json::from_value).transpose();
    let ipam = ipam.map_err(|error| SpecError::invalid(field("IPAMConfig"), error.to_string()))?;
    let ipam: wire::EndpointIpamConfig = ipam.unwrap_or_default();
    let mac = Some(endpoint.mac_address).filter(|mac| !mac.is_empty());
    let mac = mac.map(|text| mac_address(&text, &field("MacAddress")));
    let driver_opts = endpoint.driver_opts.unwrap_or_default();
    Ok(NetworkRequest {
        interface: interface(&driver_opts, &field("DriverOpts"))?,
        options: EndpointOptions {
            link_local: link_local(&ipam.link_local_ips, &field("IPAMConfig.LinkLocalIPs"))?,
            sysctls: interface_sysctls(&driver_opts, &field("DriverOpts"))?,
            ..EndpointOptions::default()
        },
        scope: shoal_engine::network::Scope::Local,
        name: String::new(),
        is_missing: false,
        request,
        addr: address(&ipam.ipv4_address, "IPv4Address", &field)?,
        addr6: address(&ipam.ipv6_address, "IPv6Address", &field)?,
        mac: mac.transpose()?,
        priority: endpoint.gw_priority,
        aliases: endpoint.aliases.unwrap_or_default(),
        links: links(endpoint.links.iter().flatten()),
        network,
    })
}

fn link_local(texts: &[String], field: &str) -> Result<Vec<IpAddr>> {
    const MAX: usize = 64;
    if texts.len() > MAX {
        let message = format!("an endpoint can have at most {MAX} link-local addresses");
        return Err(SpecError::invalid(field, message));
    }
    let parse = |text: &String| match text.parse() {
        Ok(IpAddr::V4(addr)) if addr.is_link_local() => Ok(IpAddr::V4(addr)),
        Ok(IpAddr::V6(addr)) if addr.is_unicast_link_local() => Ok(IpAddr::V6(addr)),
        _ => {
            let message = format!(
                "invalid link-local IP address: {text:.64}: use an address in 169.254.0.0/16 or fe80::/10"
            );
            Err(SpecError::invalid(field, message))
        }
    };
    texts.iter().map(parse).collect()
}

/// Returns the requested interface name. Like Docker's bridge driver, it ignores unknown options.
fn interface(options: &wire::Map, field: &str) -> Result<Option<String>> {
    let name = options.get("com.docker.network.endpoint.ifname");
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    if name.is_some_and(|name| name.len() > 15 || !name.bytes().all(is_good)) {
        let message = "an interface name can have at most 15 letters, digits, '_', '.' and '-'";
        return Err(SpecError::invalid(field, message));
    }
    Ok(name.filter(|name| !name.is_empty()).cloned())
}

/// Refuses settings that conflict with sharing the network of the host or of another container.
pub(super) fn check_network_conflicts(
    config: &wire::ContainerConfig,
    host: &wire::HostConfig,
) -> Result<()> {
    let refused = |name: &str, message: &str| {
        let message = format!("conflicting options: {message}");
        Err(SpecError::invalid(name, message))
    };
    let has_links = host.links.as_ref().is_some_and(|links| !links.is_empty());
    if host.network_mode == "host" && has_links {
        let message = "host type networking can't be used with links. This would result in undefined behavior";
        return refused("HostConfig.Links", message);
    }
    if !host.network_mode.starts_with("container:") {
        return Ok(());
    }
    let ports = host.port_bindings.as_ref();
    let checks = [
        (
            has_links,
            "HostConfig.Links",
            "container type network can't be used with links. This would result in undefined behavior",
        ),
        (
            !config.hostname.is_empty(),
            "Hostname",
            "hostname and the network mode",
        ),
        (
            !host.dns.is_empty(),
            "HostConfig.Dns",
            "dns and the network mode",
        ),
        (
            host.extra_hosts
                .as_ref()
                .is_some_and(|hosts| !hosts.is_empty()),
            "HostConfig.ExtraHosts",
            "custom host-to-IP mapping and the network mode",
        ),
        (
            host.publish_all_ports || ports.is_some_and(|ports| !ports.is_empty()),
            "HostConfig.PortBindings",
            "port publishing and the container type network mode",
        ),
        (
            !config.exposed_ports.is_empty(),
            "ExposedPorts",
            "port exposing and the container type network mode",
        ),
    ];
    match checks.iter().find(|(is_given, ..)| *is_given) {
        Some((_, name, message)) => refused(name, message),
        None => Ok(()),
    }
}

/// Parses the IPv4 or IPv6 address requested for an endpoint.
fn address<A: std::str::FromStr>(
    text: &str,
    name: &str,
    field: &impl Fn(&str) -> String,
) -> Result<Option<A>> {
    let text = Some(text).filter(|text| !text.is_empty());
    let addr = text.map(|text| {
        text.parse().map_err(|_| {
            let message = format!("invalid {}: {text}", name.replace("Address", " address"));
            SpecError::invalid(field(&format!("IPAMConfig.{name}")), message)
        })
    });
    addr.transpose()
}

/// Parses `NAME`, `NAME:ALIAS`, or the form that `inspect` shows, `/NAME:/CONTAINER/ALIAS`.
pub(super) fn links<'a>(links: impl Iterator<Item = &'a String>) -> Vec<(String, String)> {
    links
        .map(|link| {
            let (name, alias) = link.split_once(':').unwrap_or((link, link));
            let alias = alias.rsplit('/').next().unwrap_or(alias);
            (name.trim_start_matches('/').to_owned(), alias.to_owned())
        })
        .collect()
}

pub(super) fn mac_address(text: &str, field: &str) -> Result<[u8; 6]> {
    let octets = text.split(':').map(|part| u8::from_str_radix(part, 16));
    let octets = octets.collect::<Result<Vec<_>, _>>().unwrap_or_default();
    octets
        .try_into()
        .map_err(|_| SpecError::invalid(field, format!("invalid MAC address: {text}")))
}

fn port(text: &str, field: &str) -> Result<(u16, Protocol)> {
    shoal_engine::exposed(text)
        .filter(|(number, _)| *number > 0)
        .ok_or_else(|| SpecError::invalid(field, format!("invalid port specification: {text:?}")))
}

pub(super) fn exposed(config: &wire::ContainerConfig) -> Result<Vec<(u16, Protocol)>> {
    let mut all = BTreeSet::new();
    for text in config.exposed_ports.keys() {
        // Compose sends port ranges unexpanded.
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let (first, _) = port(first, "ExposedPorts")?;
        let (last, protocol) = port(last, "ExposedPorts")?;
        all.extend((first..=last).map(|number| (number, protocol)));
    }
    Ok(all.into_iter().collect())
}

pub(super) fn ports(host: &wire::HostConfig) -> Result<Vec<PortBinding>> {
    const FIELD: &str = "HostConfig.PortBindings";
    let (mut ports, mut known) = (Vec::new(), BTreeSet::new());
    for (text, bindings) in host.port_bindings.iter().flatten() {
        let (target, protocol) = port(text, FIELD)?;
        let any = [wire::PortBinding::default()];
        let bindings = if bindings.is_empty() {
            &any[..]
        } else {
            bindings
        };
        for binding in bindings {
            let host_ip = match binding.host_ip.as_str() {
                "" => None,
                text => {
                    let text = text.trim_start_matches('[').trim_end_matches(']');
                    let addr: IpAddr = text.parse().map_err(|_| {
                        let message = format!("invalid host address: {text}");
                        SpecError::invalid(FIELD, message)
                    })?;
                    Some(addr.to_canonical())
                }
            };
            let (published, last) = host_port(&binding.host_port, FIELD)?;
            let port = PortBinding {
                protocol,
                target,
                host_ip,
                published,
                last,
            };
            if published == 0 || known.insert(port.clone()) {
                ports.push(port);
            }
        }
    }
    // A binding without an address already includes the same binding on 0.0.0.0 or ::.
    ports.retain(|port| {
        let both_families = PortBinding {
            host_ip: None,
            ..port.clone()
        };
        !port.host_ip.is_some_and(|ip| ip.is_unspecified()) || !known.contains(&both_families)
    });
    Ok(ports)
}

/// Parses a host port or a range from which the start picks one. 0 means any free port.
fn host_port(text: &str, field: &str) -> Result<(u16, u16)> {
    let invalid = || SpecError::invalid(field, format!("invalid port specification: {text:?}"));
    let number = |text: &str| text.parse::<u16>().map_err(|_| invalid());
    match text.split_once('-') {
        None if text.is_empty() => Ok((0, 0)),
        None => number(text).map(|port| (port, port)),
        Some((first, last)) => {
            let (first, last) = (number(first)?, number(last)?);
            if first == 0 || last < first {
                return Err(invalid());
            }
            Ok((first, last))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requesting_the_network_named_default_selects_the_bridge_network() {
        for mode in ["", "default"] {
            let config = serde_json::json!({"EndpointsConfig": {"default": {"GwPriority": 7}}});
            let choice = network(mode, wire::json::from_value(config).unwrap()).unwrap();

            let NetworkChoice::Own(requests) = choice else {
                panic!("mode {mode:?} has no networks");
            };
            assert_eq!(requests.len(), 1);
            assert_eq!(requests[0].network, "bridge");
            assert_eq!(requests[0].priority, 7);
        }
    }

    #[test]
    fn links_are_parsed_in_both_cli_and_inspect_form() {
        let given = ["db", "db:sql", "/db:/web/sql"].map(str::to_owned);
        let pair = |alias: &str| ("db".to_owned(), alias.to_owned());
        assert_eq!(links(given.iter()), [pair("db"), pair("sql"), pair("sql")]);
    }
}

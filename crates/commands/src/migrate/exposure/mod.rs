//! Finds the ports that more clients would reach in the cluster. This module does no IO.

mod parse;
mod rules;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use shoal_api_types::{
    convert::container_options::port_addresses,
    wire::{Node, PortConfig, ServiceSpec},
};
use shoal_project::{
    model::hazard::{Hazard, Kind},
    translate::migrated_ports,
};
use shoal_types::nat::is_private;

use self::rules::{Hook, Packet, Table};
use super::{
    plan::Project,
    protocol::{Start, Survey, fields, is_running, items, label, project_of},
    storage::Storage,
};
use crate::json::text;

const FIRST_EPHEMERAL: u32 = 32768;
const ANY4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const ANY6: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

const FIREWALLS: &str = "firewalls, including your provider's. Published ports open on every node. \
    If ufw closes one, run there: ufw route allow proto tcp to any port PORT";

/// The facts that decide who reaches the ports of a Docker host.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Firewall {
    /// The interfaces and addresses at which other hosts reach it.
    pub(super) addresses: Vec<(String, IpAddr)>,
    /// The outputs of `iptables-save`, each with whether it is for IPv6.
    pub(super) iptables: Vec<(bool, String)>,
    /// The listings of the other tables.
    pub(super) nftables: Vec<Value>,
    /// Whether a Shoal daemon runs on the host.
    pub(super) has_shoal: bool,
    /// Why some rules are missing.
    pub(super) error: Option<String>,
    /// By container ID, the listening sockets in the host's network.
    pub(super) listeners: BTreeMap<String, BTreeSet<Listener>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Listener {
    pub(super) port: u32,
    pub(super) protocol: String,
    pub(super) address: IpAddr,
}

/// Returns the interface of a bridge network.
pub(super) fn bridge_of(network: &Value) -> Option<String> {
    match network["Options"]["com.docker.network.bridge.name"].as_str() {
        _ if network["Driver"] != "bridge" => None,
        Some(name) => Some(name.to_owned()),
        None => Some(format!("br-{}", text(network, "/Id").get(..12)?)),
    }
}

/// Gives the project's ports their addresses, and adds their hazards to `storage`.
pub(super) fn review(project: &mut Project, storage: &mut Storage<'_>, nodes: &[Node]) {
    let survey = storage.survey;
    let mut hosts = vec![Exposure::new(survey, nodes)];
    if !survey.services_of(&project.entry.project).is_empty() {
        hosts.extend(
            survey
                .others
                .iter()
                .map(|other| Exposure::new(other, nodes)),
        );
    }
    // One public node has made the ports of a Swarm public.
    if hosts.iter().any(|host| host.public_node.is_none()) {
        for host in &mut hosts {
            host.public_node = None;
        }
    }

    for Start { spec, .. } in &mut project.entry.starts {
        let runner = hosts.iter().find(|host| !host.containers(spec).is_empty());
        let runner = runner.unwrap_or_else(|| &hosts[0]);
        runner.keep_addresses(spec);
        storage.hazards.extend(runner.stranded(spec));
        storage
            .hazards
            .extend(hosts.iter().filter_map(|host| host.hazard(spec)));
        storage
            .omitted
            .extend(spec.ports().first().map(|_| FIREWALLS.to_owned()));
    }
}

/// Compares one Docker host with the cluster.
struct Exposure<'a> {
    survey: &'a Survey,
    tables: Vec<Table>,
    is_node: bool,
    /// The host is the cluster's only node, so the rules that do not depend on Docker still apply.
    is_only_node: bool,
    /// A node with a public address, if the host has no public IPv4 address.
    public_node: Option<&'a Node>,
}

impl<'a> Exposure<'a> {
    fn new(survey: &'a Survey, nodes: &'a [Node]) -> Self {
        let firewall = &survey.firewall;
        let saved = firewall
            .iptables
            .iter()
            .flat_map(|(is_ipv6, saved)| parse::iptables(*is_ipv6, saved));

        let own: Vec<IpAddr> = firewall
            .addresses
            .iter()
            .map(|(_, address)| *address)
            .collect();
        let address = |node: &Node| {
            node.status
                .addr
                .parse::<IpAddr>()
                .ok()
                .filter(|ip| !ip.is_loopback())
        };
        let has_name = |node: &Node| survey.info["Name"] == node.description.hostname;
        // Host names such as `ubuntu` are common, and a node behind NAT advertises another address.
        let is_here = |node: &Node| {
            (has_name(node) && firewall.has_shoal)
                || address(node).is_some_and(|ip| own.contains(&ip))
        };
        let is_hidden = own.iter().all(|ip| ip.is_ipv6() || is_private(*ip));
        Self {
            survey,
            tables: saved
                .chain(firewall.nftables.iter().map(parse::nftables))
                .collect(),
            is_node: nodes.iter().any(is_here),
            is_only_node: nodes
                .iter()
                .all(|node| has_name(node) && address(node).is_none_or(|ip| own.contains(&ip))),
            public_node: nodes.iter().find(|node| {
                is_hidden && !is_here(node) && address(node).is_some_and(|ip| !is_private(ip))
            }),
        }
    }

    /// Limits each port to the addresses that Docker has opened it on. They also depend on the
    /// daemon's settings, which no Compose file shows.
    fn keep_addresses(&self, spec: &mut ServiceSpec) {
        let mut entries = Vec::new();
        for port in spec.ports() {
            let mut bound = self.bound(spec, port).unwrap_or_default();
            if bound.contains(&ANY4) && self.is_closed_to_ipv6(spec, port) {
                bound.remove(&ANY6);
            }
            if !(bound.contains(&ANY4) && bound.contains(&ANY6))
                && port_addresses(spec, port).is_empty()
            {
                entries.extend(
                    bound
                        .into_iter()
                        .map(|address| migrated_ports::entry(address, port)),
                );
            }
        }
        migrated_ports::limit(spec, &entries.join(","));
    }

    /// Docker bypasses a firewall's default policy for IPv4, but usually not for IPv6.
    fn is_closed_to_ipv6(&self, spec: &ServiceSpec, port: &PortConfig) -> bool {
        let published = (port.published_port, port.protocol_and_mode().0);
        let mut chains = self.tables.iter().flat_map(|table| table.chains.values());
        let filter = self.filter(spec, published, &[ANY6], Some(port.target_port));
        filter.is_some() && chains.any(|chain| chain.drops.as_deref() == filter)
    }

    /// Finds a port on an address that stays with the Docker host.
    fn stranded(&self, spec: &ServiceSpec) -> Option<Hazard> {
        let mut addresses = spec
            .ports()
            .iter()
            .flat_map(|port| port_addresses(spec, port));
        let address =
            addresses.find(|ip| !self.is_node && !ip.is_loopback() && !ip.is_unspecified())?;

        let name = &spec.name;
        let text = format!(
            "the ports of {name} on {address} stay closed unless a node has that address. \
             Deploy the project with a node's address afterwards"
        );
        Some(Hazard::new(
            Kind::Setting,
            &format!("{name}:{address}"),
            name,
            &text,
        ))
    }

    /// Returns one hazard for all ports of the service that would lose a restriction.
    fn hazard(&self, spec: &ServiceSpec) -> Option<Hazard> {
        let mut opened = BTreeMap::new();
        for port in spec.ports() {
            // A task's own port is open only on its node.
            if port.publish_mode == "host" && self.containers(spec).is_empty() {
                continue;
            }

            let (protocol, number) = (port.protocol_and_mode().0, port.published_port);
            let target = if self.is_in_mesh(spec, port) {
                number
            } else {
                port.target_port
            };
            let addresses = port_addresses(spec, port);
            let why = if self.bound(spec, port).is_some_and(|bound| bound.is_empty()) {
                Some("Docker has not published it".to_owned())
            } else {
                self.restriction(spec, (number, protocol), &addresses, Some(target))
            };
            opened.extend(why.map(|why| ((number, protocol), why)));
        }

        let sockets = self
            .containers(spec)
            .into_iter()
            .filter_map(|c| self.survey.firewall.listeners.get(text(c, "/Id")));
        for listener in sockets.flatten().filter(|_| !self.is_only_node) {
            let port = (listener.port, listener.protocol.as_str());
            // A socket on :: also accepts IPv4 clients.
            let addresses = Some(listener.address).filter(|address| *address != ANY6);
            opened.extend(
                self.restriction(spec, port, addresses.as_slice(), None)
                    .map(|why| (port, why)),
            );
        }

        let ((port, protocol), why) = opened.first_key_value()?;
        // The sockets of UDP clients look like listeners, and would change the ID in each run.
        let fixed: Vec<_> = opened
            .keys()
            .filter(|(port, protocol)| {
                !spec.ports().is_empty() || *protocol != "udp" || *port < FIRST_EPHEMERAL
            })
            .collect();
        let (name, ports) = (&spec.name, ranges(opened.keys().map(|(port, _)| *port)));
        let subject = if fixed.is_empty() {
            "udp".to_owned()
        } else {
            ranges(fixed.into_iter().map(|(port, _)| *port))
        };
        let text = format!(
            "port {ports} of {name} may open to more clients, because {why}. Bind it to 127.0.0.1 first, \
             or save this rule on every node, also for ip6tables: \
             iptables -t mangle -I PREROUTING -i INTERFACE -p {protocol} --dport {port} ! -s ALLOWED -j DROP"
        );
        Some(Hazard::new(
            Kind::Expose,
            &format!("{name}:{subject}"),
            name,
            &text,
        ))
    }

    /// Says what keeps clients from a port now, but would not in the cluster. No `addresses` mean
    /// all. `target` is the port that Docker would translate it to.
    fn restriction(
        &self,
        spec: &ServiceSpec,
        port: (u32, &str),
        addresses: &[IpAddr],
        target: Option<u32>,
    ) -> Option<String> {
        let addresses = if addresses.is_empty() {
            &[ANY4, ANY6][..]
        } else {
            addresses
        };
        if addresses.iter().all(IpAddr::is_loopback) {
            return None;
        }

        let (survey, host) = (self.survey, text(&self.survey.info, "/Name"));
        if let Some(rule) = self.filter(spec, port, addresses, target) {
            return Some(format!(
                "the migration does not carry the filter of {host} ({rule})"
            ));
        }
        if let Some(error) = &survey.firewall.error {
            return Some(format!(
                "the firewall rules of {host} cannot be read ({error})"
            ));
        }
        let node = self
            .public_node
            .filter(|_| addresses.iter().any(IpAddr::is_unspecified))?;
        Some(format!(
            "{host} is in a private network, but node {} has the address {}",
            node.name(),
            node.status.addr
        ))
    }

    /// Describes a rule that restricts the port on one of the `addresses`, and that would be lost.
    fn filter(
        &self,
        spec: &ServiceSpec,
        (port, protocol): (u32, &str),
        addresses: &[IpAddr],
        target: Option<u32>,
    ) -> Option<&str> {
        let survey = self.survey;
        let pools = survey
            .networks
            .iter()
            .filter(|network| network["Driver"] == "bridge");
        let pools = pools.flat_map(|network| items(&network["IPAM"]["Config"]));
        let subnets: Vec<_> = pools
            .filter_map(|pool| rules::subnet(text(pool, "/Subnet")))
            .collect();
        let (containers, bridges) = self.endpoints(spec);
        for (interface, address) in &survey.firewall.addresses {
            if !addresses.contains(address)
                && !addresses.contains(if address.is_ipv6() { &ANY6 } else { &ANY4 })
            {
                continue;
            }
            let packet = Packet {
                interface,
                address: *address,
                protocol,
                port,
                target: None,
                containers: &containers,
                bridges: &bridges,
                subnets: &subnets,
            };
            if let Some(rule) = self.lost_rule(packet, target) {
                return Some(rule);
            }
        }
        None
    }

    fn lost_rule(&self, arriving: Packet<'_>, target: Option<u32>) -> Option<&str> {
        let target = target.filter(|_| arriving.is_translated(&self.tables));
        let packet = Packet { target, ..arriving };
        let last = if target.is_some() {
            Hook::Forward
        } else {
            Hook::Input
        };

        let kept = arriving
            .refusal(&self.tables, Hook::Prerouting)
            .filter(|_| self.is_only_node);
        let early = packet
            .refusal(&self.tables, Hook::Prerouting)
            .filter(|rule| Some(*rule) != kept);
        early.or_else(|| packet.refusal(&self.tables, last))
    }

    fn containers(&self, spec: &ServiceSpec) -> Vec<&'a Value> {
        let own = self.survey.containers.iter().filter(|container| {
            let key = label(container, "com.docker.compose.service").replace('.', "-");
            match label(container, "com.docker.swarm.service.name") {
                "" => format!("{}_{key}", project_of(container)) == spec.name,
                name => name == spec.name,
            }
        });
        own.filter(|c| is_running(c) && c["State"]["Restarting"] != true)
            .collect()
    }

    fn is_of_swarm(&self, spec: &ServiceSpec) -> bool {
        self.survey
            .services
            .iter()
            .any(|service| service["Spec"]["Name"] == spec.name)
    }

    fn is_in_mesh(&self, spec: &ServiceSpec, port: &PortConfig) -> bool {
        self.is_of_swarm(spec) && port.publish_mode != "host"
    }

    /// Returns the host addresses on which Docker has opened a port, if they are known.
    fn bound(&self, spec: &ServiceSpec, port: &PortConfig) -> Option<BTreeSet<IpAddr>> {
        // Swarm's routing mesh has no IPv6.
        if self.is_in_mesh(spec, port) {
            return Some([ANY4].into());
        }

        let containers = self.containers(spec);
        let container = containers
            .first()
            .filter(|c| c["HostConfig"]["NetworkMode"] != "host")?;
        let bindings = items(&container["NetworkSettings"]["Ports"][container_port(port)]).iter();
        let own = bindings.filter(|binding| {
            port.published_port == 0
                || text(binding, "/HostPort").parse() == Ok(port.published_port)
        });
        Some(
            own.filter_map(|binding| text(binding, "/HostIp").parse().ok())
                .collect(),
        )
    }

    /// Returns the addresses and bridges to which Docker forwards the service's ports.
    fn endpoints(&self, spec: &ServiceSpec) -> (Vec<IpAddr>, Vec<String>) {
        let (mut addresses, mut bridges) = (Vec::new(), Vec::new());
        for container in self.containers(spec) {
            for (name, endpoint) in fields(&container["NetworkSettings"]["Networks"]) {
                let network = self
                    .survey
                    .networks
                    .iter()
                    .find(|network| network["Name"] == *name);
                // Docker does not show the address that an overlay's container has on this bridge.
                let Some(bridge) = network.and_then(bridge_of) else {
                    return (Vec::new(), vec!["docker_gwbridge".to_owned()]);
                };
                let own = ["/IPAddress", "/GlobalIPv6Address"]
                    .map(|field| text(endpoint, field).parse::<IpAddr>());
                addresses.extend(own.into_iter().flatten());
                bridges.push(bridge);
            }
        }
        (addresses, bridges)
    }
}

fn container_port(port: &PortConfig) -> String {
    format!("{}/{}", port.target_port, port.protocol_and_mode().0)
}

/// Formats ascending ports, as in `25,8000-8010`.
fn ranges(ports: impl Iterator<Item = u32>) -> String {
    let ports: Vec<u32> = ports.collect();
    let runs = ports.chunk_by(|a, b| b - a <= 1).map(|run| match run {
        [first, .., last] if first != last => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    runs.collect::<Vec<_>>().join(",")
}

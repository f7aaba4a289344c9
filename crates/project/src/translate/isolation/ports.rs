//! Ports that are published on one host address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use shoal_compose::{Network, Port};
use shoal_types::spec::{PortAddress, Protocol};

use super::{facts::address, translator::Translator};
use crate::translate::convert::objects::networks_of;

const KEY: &str = "ports";
/// The network option with the address of the ports that name none.
const DEFAULT_ADDRESS: &str = "com.docker.network.bridge.host_binding_ipv4";

impl Translator<'_> {
    pub(crate) fn ports(&mut self, networks: &BTreeMap<String, Network>) {
        let own: Vec<_> = networks_of(self.service)
            .into_iter()
            .map(|key| networks.get(key))
            .collect();
        let is_internal = own
            .iter()
            .all(|network| network.is_some_and(|n| n.internal));
        let default = own
            .iter()
            .flatten()
            .find_map(|n| n.driver_opts.get(DEFAULT_ADDRESS));

        // The addresses of each port. `None` stands for all.
        let mut bound: BTreeMap<_, BTreeSet<Option<IpAddr>>> = BTreeMap::new();
        for mut port in std::mem::take(&mut self.service.ports.0) {
            let text = default
                .filter(|_| port.host_ip.is_empty())
                .unwrap_or(&port.host_ip);
            let addr = address(text);
            if addr.map_or(!text.is_empty(), |addr| addr.is_multicast()) {
                self.refuse(KEY, format_args!("{text:?} is not a host's IP address"));
            }
            if !self.can_publish(&port, addr, is_internal) {
                continue;
            }

            // The routing mesh needs a virtual IP.
            if addr.is_some()
                && self
                    .service
                    .deploy
                    .endpoint_mode
                    .eq_ignore_ascii_case("dnsrr")
            {
                "host".clone_into(&mut port.mode);
            }
            let addresses = bound.entry(identity(&port)).or_default();
            if addresses.is_empty() || (addr.is_none() && port.published == 0) {
                self.service.ports.0.push(port);
            }
            addresses.insert(addr);
        }

        let mut entries = Vec::new();
        for ((published, target, protocol), addresses) in bound {
            let limited = self.limited(target, &addresses).into_iter();
            entries.extend(limited.map(|addr| PortAddress {
                addr,
                published,
                target,
                protocol,
            }));
        }
        let texts: Vec<String> = entries.iter().map(ToString::to_string).collect();
        if self.set(KEY, "port_addresses", texts.join(",")) {
            self.note_unknown(entries.iter().map(|entry| entry.addr).collect());
        }
    }

    fn can_publish(&mut self, port: &Port, addr: Option<IpAddr>, is_internal: bool) -> bool {
        let is_loopback = addr.is_some_and(|addr| addr.is_loopback());
        let name = self.stack.scope(self.name);
        let is_deployed = self.facts.deployed.get(&name).is_some_and(|old| {
            old.ports()
                .iter()
                .any(|old| (old.published_port, old.target_port) == (port.published, port.target))
        });

        let why = match self.facts.refused_loopback.get(&name) {
            _ if is_internal && is_deployed => {
                self.note(format_args!(
                    "port {} stays published, which lets the service reach outside its internal networks",
                    port.target
                ));
                return true;
            }
            // The ingress network would also give the service a route to the outside.
            _ if is_internal => "as in Compose, because all its networks are internal".to_owned(),
            Some(why) if is_loopback => format!("on the loopback address: {why}"),
            _ => return true,
        };
        self.warn(
            KEY,
            &format!("leaves port {} unpublished {why}", port.target),
        );
        self.note(format_args!("port {} is not published", port.target));
        false
    }

    /// Returns the addresses to which a port is limited. An empty list means that it has no limit.
    fn limited(&mut self, target: u16, addresses: &BTreeSet<Option<IpAddr>>) -> Vec<IpAddr> {
        let any: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        let is_public = |addr: &Option<IpAddr>| addr.is_none_or(|addr| addr.is_unspecified());
        let has_all =
            addresses.contains(&None) || any.iter().all(|addr| addresses.contains(&Some(*addr)));

        if addresses.iter().all(is_public) && has_all {
            return Vec::new();
        }
        if has_all {
            self.lose_isolation(KEY, &format!(
                "publishes port {target} both on one address and on all: remove one entry, or use !override in the later file"
            ));
            return Vec::new();
        }
        addresses.iter().flatten().copied().collect()
    }

    fn note_unknown(&mut self, addresses: BTreeSet<IpAddr>) {
        for addr in addresses {
            if !addr.is_loopback()
                && !addr.is_unspecified()
                && !self.facts.node_addresses.contains(&addr)
            {
                self.note(format_args!(
                    "the cluster knows no node by the address {addr}; the ports on it stay closed unless a node has it"
                ));
            }
        }
    }
}

/// Returns the published port, the target and the protocol. Invalid ones are refused later.
fn identity(port: &Port) -> (u16, u16, Protocol) {
    let number = |number| u16::try_from(number).unwrap_or(0);
    let protocol = port.protocol.parse().unwrap_or(Protocol::Tcp);
    (number(port.published), number(port.target), protocol)
}

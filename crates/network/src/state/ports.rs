//! Maps each published port to a port on the network's uplink.

use std::collections::BTreeSet;

use super::State;
use crate::{
    bridge::plan::gateways,
    model::{ApplyError, NetworkState, Published, PublishedTarget, Refusal},
    netlink::Net,
    routed::Network,
    tables::{self, Content},
};

/// The entries in the host's and the network's tables that implement one network's published ports.
#[derive(Debug, Default)]
pub(super) struct Ports {
    pub(super) host: Vec<tables::host::Entry>,
    pub(super) network: Vec<tables::network::Entry>,
}

impl State {
    /// Chooses the uplink port for each published port. It is normally the same number. If several host addresses publish
    /// one number with different targets, they get different uplink ports, and existing choices in `content` are kept.
    pub(super) fn ports(
        &self,
        id: &str,
        state: &NetworkState,
        content: &Content,
        errors: &mut Vec<ApplyError>,
    ) -> Ports {
        let mut ports = Ports::default();
        let Some(slot) = self.networks.get(id).and_then(Network::uplink) else {
            return ports;
        };
        let uplink = self.config.uplink_addresses(slot).1;
        let of_uplinks = self.config.uplink_prefix6();
        let uplink6 = state.has_egress6().then(|| of_uplinks.addr(uplink));
        let mut taken = BTreeSet::new();
        let (any, by_address): (Vec<&Published>, Vec<&Published>) = state
            .published
            .iter()
            .partition(|published| published.one_address().is_none());
        for published in any.into_iter().chain(by_address) {
            let protocol = published.protocol;
            let free = |port: &u16| *port != 0 && !taken.contains(&(protocol, *port));
            let host_ip = published.one_address();
            let kept = host_ip
                .and_then(|ip| tables::host::uplink_port(content, (protocol, ip, published.port)));
            let port = kept
                .into_iter()
                .chain(published.port..=u16::MAX)
                .chain(1..published.port)
                .find(free);
            let Some(uplink_port) = port else {
                let reason = Refusal::PortsExhausted(published.to_string());
                errors.push(ApplyError::Refused {
                    network: id.to_owned(),
                    reason,
                });
                continue;
            };
            taken.insert((protocol, uplink_port));
            ports.host.push(tables::host::Entry {
                protocol,
                host_ip,
                port: published.port,
                uplink,
                uplink6: uplink6.filter(|_| published.host_ip.is_none_or(|ip| ip.is_ipv6())),
                uplink_port,
            });
            let to: PublishedTarget = published.to;
            ports.network.push(tables::network::Entry {
                protocol,
                port: uplink_port,
                to,
            });
        }
        ports
    }

    /// Returns the entries for the published ports of all Linux bridges, which lead directly to the containers.
    pub(super) fn bridge_ports(&self) -> Vec<tables::host::Entry> {
        let entry = |state: &NetworkState, published: &Published| {
            let PublishedTarget::Container { addr, port } = published.to else {
                return None;
            };
            let addr6 = state.v6().and_then(|addresses| addresses.of(addr));
            Some(tables::host::Entry {
                protocol: published.protocol,
                host_ip: published.one_address(),
                port: published.port,
                uplink: addr,
                uplink6: addr6.filter(|_| published.host_ip.is_none_or(|ip| ip.is_ipv6())),
                uplink_port: port,
            })
        };
        let mut entries = Vec::new();
        for state in self.bridges.states() {
            entries.extend(state.published.iter().filter_map(|port| entry(state, port)));
        }
        entries
    }

    /// Returns the published ports to keep for networks that were rejected or failed. They come from each network's current
    /// state, or from the kernel if the network has not been inspected yet.
    pub(super) fn kept_ports(&self, untouched: &BTreeSet<String>, content: &Content) -> Content {
        let mut entries = Vec::new();
        for id in untouched {
            if let Some(state) = self.networks.get(id).and_then(|n| n.state.as_ref()) {
                entries.extend(self.ports(id, state, content, &mut Vec::new()).host);
            }
        }
        let mut kept = tables::host::ports(&entries);
        if self.is_any_unseen(untouched) || self.bridges.is_any_unseen() {
            let seen = self.networks.values().filter_map(Network::uplink);
            let seen = seen.map(|slot| self.config.uplink_addresses(slot).1);
            let prefix = self.config.uplink_prefix6();
            let seen = seen.flat_map(|addr| [Net::host(addr), Net::host(prefix.addr(addr))]);
            let bridges = self.bridges.states().flat_map(|state| gateways(state));
            let seen: Vec<_> = seen.chain(bridges.map(|(_, subnet)| subnet)).collect();
            let unseen = tables::host::leading_elsewhere(content, &seen);
            tables::fill(&mut kept, unseen);
        }
        kept
    }
}

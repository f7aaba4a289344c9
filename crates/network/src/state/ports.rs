//! Maps each published port to a port on the network's uplink.

use std::{
    collections::BTreeSet,
    net::{Ipv6Addr, SocketAddrV4},
};

use super::State;
use crate::{
    bridge::plan::gateways,
    error::{ApplyError, Refusal},
    ipv6,
    model::{NetworkState, Protocol, Published, PublishedTarget, host_addresses_overlap},
    netlink::Net,
    rootless,
    routed::Network,
    sys,
    tables::{self, Content, host::Entry},
};

/// The entries in the host's and the network's tables that implement one network's published ports.
#[derive(Debug, Default)]
pub(super) struct Ports {
    pub(super) host: Vec<Entry>,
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
            .partition(|published| published.host_ip.is_none());
        for published in any.into_iter().chain(by_address) {
            let protocol = published.protocol;
            let free = |port: &u16| *port != 0 && !taken.contains(&(protocol, *port));
            let kept = published.host_ip.and_then(|ip| {
                let entry = (protocol, ip, published.port);
                tables::host::uplink_port(content, entry, self.proxy.addresses)
            });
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
            let target = SocketAddrV4::new(uplink, uplink_port);
            ports
                .host
                .push(self.entry(state, published, target, uplink6));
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
    pub(super) fn bridge_ports(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for state in self.bridges.states() {
            // `br_netfilter` reverses NAT before the kernel checks a reply, which is then dropped for its destination ::1.
            let is_loopback_blocked = state.ipv6
                && !state.published.is_empty()
                && sys::sysctl("bridge/bridge-nf-call-ip6tables").is_ok_and(|is| is == "1");
            for published in &state.published {
                let PublishedTarget::Container { addr, port } = published.to else {
                    continue;
                };
                let target = SocketAddrV4::new(addr, port);
                let addr6 = state.v6().and_then(|addresses| addresses.of(addr));
                let entry = self.entry(state, published, target, addr6);
                entries.push(entry);
                let loopback = Some(Ipv6Addr::LOCALHOST.into());
                if is_loopback_blocked
                    && host_addresses_overlap(published.host_ip, loopback)
                    && let Some(proxy) = self.proxied(published, target)
                {
                    // For a port on ::1 only, this replaces the element of the previous entry.
                    entries.push(Entry {
                        host_ip: loopback,
                        target6: Some(proxy),
                        ..entry
                    });
                }
            }
        }
        entries
    }

    /// Returns the host's entry for a port that leads to `target`. `addr6` is the IPv6 address of that target, if it has one.
    fn entry(
        &self,
        state: &NetworkState,
        published: &Published,
        target: SocketAddrV4,
        addr6: Option<Ipv6Addr>,
    ) -> Entry {
        let target6 = if state.subnet6.is_some() || !self.config.userland_proxy {
            addr6.map(|addr| (addr, target.port()))
        } else {
            self.proxied(published, target)
        };
        Entry {
            protocol: published.protocol,
            host_ip: published.host_ip,
            port: published.port,
            uplink: *target.ip(),
            uplink_port: target.port(),
            target6: target6.filter(|_| published.host_ip.is_none_or(|ip| ip.is_ipv6())),
        }
    }

    /// Returns the address and port at which the proxy relays to `target`, if it can serve this port.
    fn proxied(&self, published: &Published, target: SocketAddrV4) -> Option<(Ipv6Addr, u16)> {
        let is_possible = self.config.userland_proxy
            && ipv6::host_has_ipv6()
            && published.protocol != Protocol::Sctp;
        is_possible.then(|| self.proxy.addresses.encode(target))
    }

    /// Starts the IPv6 proxy if any of these ports leads to it, and retires it otherwise.
    pub(super) fn apply_proxy(&mut self, entries: &[Entry], kept: &Content) {
        let addresses = self.proxy.addresses;
        let mut targets = entries.iter().filter_map(|entry| entry.target6);
        let is_needed = targets.any(|(addr, _)| addresses.net().contains(addr.into()))
            || tables::host::uses_proxy(kept, addresses);
        self.proxy
            .apply(&mut self.host.route, is_needed, self.mtu.out);
    }

    /// In rootless mode, opens the published ports on the real host too.
    pub(super) fn apply_forwarder(&self, entries: &[Entry], kept: &Content) {
        if rootless::is_active() {
            let mut ports = tables::host::ports(entries);
            tables::fill(&mut ports, kept.clone());
            rootless::publish(tables::host::published_targets(
                &ports,
                self.proxy.addresses,
            ));
        }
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
            let unseen = tables::host::leading_elsewhere(content, &seen, self.proxy.addresses);
            tables::fill(&mut kept, unseen);
        }
        kept
    }
}

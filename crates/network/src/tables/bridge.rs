//! The rules for Linux bridges in the host's table. They are the same for all bridges, which appear only in sets.

use std::net::{Ipv4Addr, Ipv6Addr};

use super::Content;
use crate::{
    model::Protocol,
    netlink::{
        Net,
        nft::{Chain, Data, Elements, Expr, Field, Hook, Set, Table, padded, reg},
    },
};

pub(super) const ALL: &str = "bridges";
const INTERNAL: &str = "internal";
const MASQUERADED: &str = "masqueraded";
/// Pairs of an incoming and an outgoing interface: each bridge whose containers can reach each other, twice.
const ICC: &str = "icc";

/// After the forward chains of other programs.
const AFTER_FIREWALLS: i32 = 1000;

/// A bridge's interface name and firewall settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BridgeRules {
    pub(crate) name: String,
    /// `None` keeps the settings that the table has.
    pub(crate) settings: Option<BridgeSettings>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BridgeSettings {
    pub(crate) internal: bool,
    pub(crate) icc: bool,
    pub(crate) masquerade: bool,
}

/// Adds the sets and rules to the host's table, which must have the chains `raw`, `guard` and `post`. `can_write_packets`
/// is false in a user namespace, where recent kernels refuse such rules.
pub(crate) fn add_rules(table: &mut Table, uplinks: &str, pool: Net, can_write_packets: bool) {
    let names = [ALL, INTERNAL, MASQUERADED];
    let sets = names.map(|name| Set::new(name, &[Field::Interface], Data::None));
    table.sets.extend(sets);
    let pairs = Set::new(ICC, &[Field::Interface, Field::Interface], Data::None);
    table.sets.push(pairs);
    for chain in &mut table.chains {
        match chain.name.as_str() {
            "raw" => chain.rules.extend(loopback_guard()),
            "guard" => {
                // With `br_netfilter`, all traffic between containers comes here, so this rule is the first.
                chain.rules.insert(0, accept_within_bridge());
                chain.rules.extend(isolation());
                // The host's firewall sees the published port of a new connection, and not the port of the container or
                // the IPv6 proxy.
                if can_write_packets {
                    let original = write_port(&Expr::WriteOriginalPort, uplinks);
                    chain.rules.extend(original);
                }
            }
            "post" => {
                chain.rules.insert(0, keep_link_local_source(pool));
                chain.rules.extend(masquerading());
            }
            _ => {}
        }
    }
    if can_write_packets {
        let restore = write_port(&Expr::WriteTranslatedPort, uplinks);
        let restore = Chain::filter("restore_port", Hook::Forward, AFTER_FIREWALLS, restore);
        table.chains.push(restore);
    }
}

fn from(set: &'static str) -> Vec<Expr> {
    vec![Expr::Incoming(reg::R0), Expr::In(set)]
}

fn to(set: &'static str) -> Vec<Expr> {
    vec![Expr::Outgoing(reg::R0), Expr::In(set)]
}

pub(super) fn loopback() -> Net {
    Net {
        addr: Ipv4Addr::new(127, 0, 0, 0).into(),
        prefix: 8,
    }
}

/// Bridges route 127.0.0.0/8 for replies to the host. Containers must neither reach nor use these addresses.
fn loopback_guard() -> [Vec<Expr>; 2] {
    [Expr::DestinationIn(loopback()), Expr::SourceIn(loopback())]
        .map(|address| [vec![Expr::IsV4, address], from(ALL), vec![Expr::Drop]].concat())
}

fn accept_within_bridge() -> Vec<Expr> {
    let (incoming, outgoing) = (Expr::Incoming(reg::R0), Expr::Outgoing(reg::R4));
    vec![incoming, outgoing, Expr::In(ICC), Expr::Accept]
}

fn isolation() -> Vec<Vec<Expr>> {
    vec![
        [from(INTERNAL), vec![Expr::Drop]].concat(),
        [to(INTERNAL), vec![Expr::Drop]].concat(),
        // Only published ports and replies may enter a bridge.
        [vec![Expr::NotTranslated], to(ALL), vec![Expr::Drop]].concat(),
        [vec![Expr::IsInvalid], to(ALL), vec![Expr::Drop]].concat(),
    ]
}

/// Returns the rules that write the destination port of new connections to a bridge or an uplink. The IPv6 proxy's link is
/// named like an uplink.
fn write_port(write: &Expr, uplinks: &str) -> Vec<Vec<Expr>> {
    let mut rules = vec![vec![Expr::IsAccepted, Expr::Accept]];
    for interface in [to(ALL), vec![Expr::ToPrefix(uplinks.to_owned())]] {
        for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
            let write = [Expr::ProtocolIs(protocol as u8), write.clone()];
            rules.push(
                [
                    &[Expr::IsNew, Expr::IsTranslated][..],
                    &interface[..],
                    &write[..],
                ]
                .concat(),
            );
        }
    }
    rules
}

/// A container's link-local address can be in the uplink pool. With `br_netfilter`, the pool's rule would then masquerade
/// its traffic to other containers on the bridge.
fn keep_link_local_source(pool: Net) -> Vec<Expr> {
    let source = vec![Expr::IsV4, Expr::SourceIn(pool), Expr::NotTranslated];
    [source, to(ALL), vec![Expr::Accept]].concat()
}

fn masquerading() -> [Vec<Expr>; 5] {
    let elsewhere = vec![Expr::Outgoing(reg::R0), Expr::NotIn(ALL)];
    let bridged = vec![Expr::HasNoIncoming, Expr::SourceIsRemote];
    let loopback6 = Net::host(Ipv6Addr::LOCALHOST);
    [
        [from(MASQUERADED), elsewhere].concat(),
        // A container is the client of a published port. Its server must reply through the host, which reverses the DNAT.
        [vec![Expr::IsTranslated], to(ALL), from(ALL)].concat(),
        [vec![Expr::IsTranslated], to(ALL), bridged].concat(),
        [vec![Expr::IsV4, Expr::SourceIn(loopback())], to(ALL)].concat(),
        [vec![Expr::IsV6, Expr::SourceIn(loopback6)], to(ALL)].concat(),
    ]
    .map(|conditions| [conditions, vec![Expr::Masquerade]].concat())
}

/// Returns the elements for `bridges`. `current` is the table's content.
pub(crate) fn elements(bridges: &[BridgeRules], current: &Content) -> Content {
    let sets = [ALL, INTERNAL, MASQUERADED, ICC];
    let mut content = Content::from(sets.map(|set| (set, Elements::new())));
    for BridgeRules { name, settings } in bridges {
        for (set, elements) in &mut content {
            let key = padded(name).repeat(if *set == ICC { 2 } else { 1 });
            let is_in = match (*set, settings) {
                (ALL, _) => true,
                (_, None) => current.get(set).is_some_and(|has| has.contains_key(&key)),
                (INTERNAL, Some(settings)) => settings.internal,
                (MASQUERADED, Some(settings)) => settings.masquerade,
                (_, Some(settings)) => settings.icc,
            };
            elements.extend(is_in.then_some((key, Vec::new())));
        }
    }
    content
}

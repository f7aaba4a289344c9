//! The nftables table in the host's namespace: DNAT for published ports, and masquerading for outgoing traffic.
//!
//! The host forwards a published port to a routed network's uplink address, where the network's own table takes over, or to
//! a container on a [bridge](super::bridge). The source address is preserved, so the container sees the client. Other
//! firewalls treat it like any forwarded connection: the forward chains here only drop traffic to unpublished ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use super::{Content, address, address6, differing, join, port, protocol};
use crate::{
    config::NetworkConfig,
    model::Protocol,
    netlink::{
        Net,
        nft::{Chain, Data, Elements, Expr, Field, Hook, Set, Table, reg},
        parse,
    },
    proxy::address::ProxyAddresses,
};

/// The priority before connection tracking, so that dropped packets create no entries.
const RAW: i32 = -300;
const DSTNAT: i32 = -100;
const FILTER: i32 = 0;
/// Before the forward chains of other programs.
const BEFORE_FIREWALLS: i32 = -200;
const SRCNAT: i32 = 100;
/// The sets of interfaces between which IPv4 and IPv6 forwarding is blocked.
pub(crate) const STRANGERS: &str = "strangers";
pub(crate) const STRANGERS6: &str = "strangers6";
const PORT_MAPS: [&str; 4] = ["pub", "pubip", "pub6", "pubip6"];
const PROTOCOL_UDP: u8 = Protocol::Udp as u8;

/// A published port, and the uplink address and port that it is forwarded to. For a bridge, these are the container's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) protocol: Protocol,
    /// As in [`Published::host_ip`](crate::Published::host_ip).
    pub(crate) host_ip: Option<IpAddr>,
    pub(crate) port: u16,
    pub(crate) uplink: Ipv4Addr,
    pub(crate) uplink_port: u16,
    /// The address and port that IPv6 clients are forwarded to, if the port accepts them.
    pub(crate) target6: Option<(Ipv6Addr, u16)>,
}

impl Entry {
    /// Returns the protocol, address and port if the entry is published on a single IPv4 address.
    pub(crate) fn one_address(&self) -> Option<(Protocol, Ipv4Addr, u16)> {
        match self.host_ip? {
            IpAddr::V4(ip) if !ip.is_unspecified() => Some((self.protocol, ip, self.port)),
            _ => None,
        }
    }

    /// Returns an entry that translates one host address to itself. It exempts that address from a port that is published
    /// on all others.
    pub(crate) fn to_itself((protocol, ip, port): (Protocol, Ipv4Addr, u16)) -> Self {
        Self {
            protocol,
            host_ip: Some(ip.into()),
            port,
            uplink: ip,
            uplink_port: port,
            target6: None,
        }
    }
}

pub(crate) fn table(config: &NetworkConfig) -> Table {
    use Field::{Address, Address6, Port, Protocol};
    let uplinks = config.uplink_prefix();
    let pool = config.uplink_pool;
    let loopback = super::bridge::loopback();
    let from = |version: &Expr, to_uplinks: bool, net| {
        let to_uplinks = to_uplinks.then(|| Expr::ToPrefix(uplinks.clone()));
        let mut rule = vec![version.clone()];
        rule.extend(to_uplinks);
        rule.extend([Expr::SourceIn(net), Expr::Masquerade]);
        rule
    };
    let from_uplinks = |version| {
        let from = Expr::FromPrefix(uplinks.clone());
        vec![version, from, Expr::Masquerade]
    };
    let (to_v4, to_v6) = (&[Address, Port], &[Address6, Port]);

    Table {
        name: config.host_table(),
        sets: vec![
            Set::new("pub", &[Protocol, Port], Data::Fields(to_v4)),
            Set::new("pubip", &[Address, Protocol, Port], Data::Fields(to_v4)),
            Set::new("pub6", &[Protocol, Port], Data::Fields(to_v6)),
            Set::new("pubip6", &[Address6, Protocol, Port], Data::Fields(to_v6)),
            Set::new(STRANGERS, &[Field::Interface], Data::None),
            Set::new(STRANGERS6, &[Field::Interface], Data::None),
        ],
        chains: vec![
            // Uplinks route 127.0.0.0/8 for replies to the host. Containers must not use that to reach the host's
            // loopback addresses.
            Chain::filter(
                "raw",
                Hook::Prerouting,
                RAW,
                vec![vec![
                    Expr::IsV4,
                    Expr::DestinationIn(loopback),
                    Expr::FromPrefix(uplinks.clone()),
                    Expr::Drop,
                ]],
            ),
            // Do not translate external packets for loopback addresses: a port published on 127.0.0.1 is only for the
            // host.
            Chain::nat(
                "pre",
                Hook::Prerouting,
                DSTNAT,
                published(&[Expr::DestinationOutside(loopback)]),
            ),
            Chain::nat("out", Hook::Output, DSTNAT, published(&[])),
            // The proxy connects to any address that it is given, so local programs must not address it directly.
            Chain::filter(
                "proxy",
                Hook::Output,
                FILTER,
                vec![vec![
                    Expr::IsV6,
                    Expr::DestinationIn(ProxyAddresses::of(config).net()),
                    Expr::NotTranslated,
                    Expr::Drop,
                ]],
            ),
            // Only published ports and replies may reach an uplink. Traffic that the host did not forward before stays
            // blocked.
            Chain::filter(
                "guard",
                Hook::Forward,
                BEFORE_FIREWALLS,
                vec![
                    vec![
                        Expr::ToPrefix(uplinks.clone()),
                        Expr::NotTranslated,
                        Expr::Drop,
                    ],
                    between(Expr::IsV4, STRANGERS),
                    between(Expr::IsV6, STRANGERS6),
                ],
            ),
            Chain::nat(
                "post",
                Hook::Postrouting,
                SRCNAT,
                vec![
                    from(&Expr::IsV4, false, pool.into()),
                    // This matches containers of networks with host access. Kernels before 5.7 do not know the incoming
                    // interface here.
                    from_uplinks(Expr::IsV4),
                    from(&Expr::IsV6, false, config.uplink_prefix6().net(pool)),
                    from_uplinks(Expr::IsV6),
                    from(&Expr::IsV4, true, loopback),
                    from(&Expr::IsV6, true, Net::host(Ipv6Addr::LOCALHOST)),
                ],
            ),
        ],
    }
}

/// Lets replies that would expire in a network's namespace reach the container. A routed container
/// then needs the same hop limit as one on a bridge. Cloud metadata services reply with a limit of 2
/// to admit containers, and with 1 to exclude them. The host has already counted its own hop here.
pub(crate) fn hide_inner_hop(table: &mut Table, uplinks: &str) {
    let rules = [
        (Expr::IsV4, Expr::ExtendLastHop),
        (Expr::IsV6, Expr::ExtendLastHop6),
    ]
    .map(|(version, extend)| {
        let to_uplink = Expr::ToPrefix(uplinks.to_owned());
        vec![version, to_uplink, Expr::IsReply(true), extend]
    });
    if let Some(guard) = table.chains.iter_mut().find(|chain| chain.name == "guard") {
        guard.rules.extend(rules);
    }
}

pub(crate) fn ports(entries: &[Entry]) -> Content {
    let mut content = Content::from(PORT_MAPS.map(|set| (set, Elements::new())));
    for entry in entries {
        let mut insert = |host_ip, data| {
            let (set, key) = port_key((entry.protocol, host_ip, entry.port));
            content.entry(set).or_default().insert(key, data);
        };
        let v4 = entry.host_ip.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        if v4.is_ipv4() {
            insert(v4, join([address(entry.uplink), port(entry.uplink_port)]));
        }
        let v6 = entry.host_ip.unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
        if let Some((addr, port)) = entry.target6.filter(|_| v6.is_ipv6()) {
            insert(v6, address6(addr, port));
        }
    }
    content
}

/// Returns the map and the key for a published port. 0.0.0.0 and :: stand for all addresses of their family.
fn port_key((kind, host_ip, number): (Protocol, IpAddr, u16)) -> (&'static str, Vec<u8>) {
    let (set, addr) = match host_ip {
        IpAddr::V4(ip) if ip.is_unspecified() => ("pub", Vec::new()),
        IpAddr::V6(ip) if ip.is_unspecified() => ("pub6", Vec::new()),
        IpAddr::V4(ip) => ("pubip", ip.octets().to_vec()),
        IpAddr::V6(ip) => ("pubip6", ip.octets().to_vec()),
    };
    (set, [&addr[..], &protocol(kind), &port(number)].concat())
}

/// Parses the data of a published port's element, which is an address and a port.
fn forwarded_to(data: &[u8]) -> Option<SocketAddr> {
    let (addr, [high, low, _, _]) = data.split_last_chunk::<4>()?;
    Some(SocketAddr::new(
        parse(addr)?,
        u16::from_be_bytes([*high, *low]),
    ))
}

/// Like [`forwarded_to`], but returns the proxy's IPv4 target instead of the proxy.
fn target(data: &[u8], proxy: ProxyAddresses) -> Option<SocketAddr> {
    let to = forwarded_to(data)?;
    Some(proxy.target(to.ip()).map_or(to, SocketAddr::V4))
}

/// Returns the protocol, host address and target of each published port.
pub(crate) fn published_targets(
    content: &Content,
    proxy: ProxyAddresses,
) -> Vec<(Protocol, SocketAddr, SocketAddr)> {
    let decode = |set: &str, key: &[u8], data: &[u8]| {
        let (addr, [kind, _, _, _, high, low, _, _]) = key.split_last_chunk::<8>()?;
        let ip = match set {
            "pub" => Ipv4Addr::UNSPECIFIED.into(),
            "pub6" => Ipv6Addr::UNSPECIFIED.into(),
            _ => parse(addr)?,
        };
        let mut kinds = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter();
        let kind = kinds.find(|known| *known as u8 == *kind)?;
        let host = SocketAddr::new(ip, u16::from_be_bytes([*high, *low]));
        Some((kind, host, target(data, proxy).filter(|to| *to != host)?))
    };

    let mut found = Vec::new();
    for set in PORT_MAPS {
        let elements = content.get(set).into_iter().flatten();
        found.extend(elements.filter_map(|(key, data)| decode(set, key, data)));
    }
    found
}

/// Returns whether any element forwards to the proxy.
pub(crate) fn uses_proxy(content: &Content, proxy: ProxyAddresses) -> bool {
    let data = content.values().flat_map(Elements::values);
    data.filter_map(|data| forwarded_to(data))
        .any(|to| proxy.net().contains(to.ip()))
}

/// Returns the elements that do not lead to any of these subnets.
pub(crate) fn leading_elsewhere(
    content: &Content,
    known: &[Net],
    proxy: ProxyAddresses,
) -> Content {
    let is_elsewhere = |data: &[u8]| {
        target(data, proxy).is_some_and(|to| !known.iter().any(|net| net.contains(to.ip())))
    };
    let of = |elements: &Elements| {
        let elsewhere = elements.iter().filter(|(_, data)| is_elsewhere(data));
        elsewhere.map(|(k, d)| (k.clone(), d.clone())).collect()
    };
    content
        .iter()
        .map(|(set, elements)| (*set, of(elements)))
        .collect()
}

/// Returns the uplink port for a port that is published on one address or in one family.
pub(crate) fn uplink_port(
    content: &Content,
    entry: (Protocol, IpAddr, u16),
    proxy: ProxyAddresses,
) -> Option<u16> {
    let (set, key) = port_key(entry);
    Some(target(content.get(set)?.get(&key)?, proxy)?.port())
}

/// Returns a rule that drops packets whose incoming and outgoing interfaces are both in the set.
fn between(version: Expr, set: &'static str) -> Vec<Expr> {
    let is_in = Expr::In(set);
    let (incoming, outgoing) = (Expr::Incoming(reg::R0), Expr::Outgoing(reg::R0));
    vec![
        version,
        incoming,
        is_in.clone(),
        outgoing,
        is_in,
        Expr::Drop,
    ]
}

/// Returns the DNAT rules for published ports. `if_v4` is an additional condition for IPv4.
fn published(if_v4: &[Expr]) -> Vec<Vec<Expr>> {
    let to_address = [
        Expr::DestinationAddress(reg::R0),
        Expr::Protocol(reg::R1),
        Expr::DestinationPort(reg::R2),
    ];
    let to_port = [Expr::Protocol(reg::R0), Expr::DestinationPort(reg::R1)];
    let dnat = |set| [Expr::Map(set), Expr::Dnat];
    let dnat6 = |set| [Expr::Map(set), Expr::Dnat6];
    let to_address6 = [
        Expr::DestinationAddress6(reg::R0),
        Expr::Protocol(reg::R4),
        Expr::DestinationPort(reg::R5),
    ];
    let here4 = [Expr::IsV4, Expr::DestinationIsLocal];
    let here6 = [Expr::IsV6, Expr::DestinationIsLocal];
    vec![
        [&here4, if_v4, &to_address, &dnat("pubip")].concat(),
        [&here4, if_v4, &to_port, &dnat("pub")].concat(),
        [&here6[..], &to_address6, &dnat6("pubip6")].concat(),
        [&here6[..], &to_port, &dnat6("pub6")].concat(),
    ]
}

/// Returns the UDP ports whose destination differs between `old` and `new`.
pub(crate) fn changed_datagrams(old: &Content, new: &Content) -> BTreeSet<u16> {
    let none = Elements::new();
    let mut changed = BTreeSet::new();
    for (set, new) in new {
        for (key, _, _) in differing(old.get(set).unwrap_or(&none), new) {
            // Protocol and port are the last of a key's fields.
            let fields = key.len().checked_sub(8).map(|at| &key[at..]);
            if let Some([PROTOCOL_UDP, _, _, _, high, low, ..]) = fields {
                changed.insert(u16::from_be_bytes([*high, *low]));
            }
        }
    }
    changed
}

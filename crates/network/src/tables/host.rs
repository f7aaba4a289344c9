//! The nftables table in the host's namespace: DNAT for published ports, and masquerading for outgoing traffic.
//!
//! The host forwards a published port to a routed network's uplink address, where the network's own table takes over, or to
//! a container on a [bridge](super::bridge). The source address is preserved, so the container sees the client. Other
//! firewalls treat it like any forwarded connection: the forward chains here only drop traffic to unpublished ports.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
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
};

/// The priority before connection tracking, so that dropped packets create no entries.
const RAW: i32 = -300;
const DSTNAT: i32 = -100;
const FILTER: i32 = 0;
const SRCNAT: i32 = 100;
/// The sets of interfaces between which IPv4 and IPv6 forwarding is blocked.
pub(crate) const STRANGERS: &str = "strangers";
pub(crate) const STRANGERS6: &str = "strangers6";
const PROTOCOL_UDP: u8 = Protocol::Udp as u8;

/// A published port, and the uplink address and port that it is forwarded to. For a bridge, these are the container's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) protocol: Protocol,
    pub(crate) host_ip: Option<IpAddr>,
    pub(crate) port: u16,
    pub(crate) uplink: Ipv4Addr,
    /// The uplink's IPv6 address, if the port accepts IPv6 clients.
    pub(crate) uplink6: Option<Ipv6Addr>,
    pub(crate) uplink_port: u16,
}

impl Entry {
    /// Returns the protocol, address and port if the entry is published on a single IPv4 address.
    pub(crate) fn one_address(&self) -> Option<(Protocol, Ipv4Addr, u16)> {
        match self.host_ip? {
            IpAddr::V4(ip) => Some((self.protocol, ip, self.port)),
            IpAddr::V6(_) => None,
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
            uplink6: None,
            uplink_port: port,
        }
    }
}

pub(crate) fn table(config: &NetworkConfig) -> Table {
    use Field::{Address, Address6, Port, Protocol};
    let uplinks = config.uplink_prefix();
    let pool = config.uplink_pool;
    let loopback = Net {
        addr: Ipv4Addr::new(127, 0, 0, 0).into(),
        prefix: 8,
    };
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
                    Expr::FromPrefix(uplinks.clone()),
                    Expr::DestinationIn(loopback),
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
            // Only published ports and replies may reach an uplink. Traffic that the host did not forward before stays
            // blocked.
            Chain::filter(
                "guard",
                Hook::Forward,
                FILTER,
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

pub(crate) fn ports(entries: &[Entry]) -> Content {
    let (mut any, mut by_address) = (Elements::new(), Elements::new());
    let (mut any6, mut by_address6) = (Elements::new(), Elements::new());
    for entry in entries {
        let data = join([address(entry.uplink), port(entry.uplink_port)]);
        let data6 = entry
            .uplink6
            .map(|uplink| address6(uplink, entry.uplink_port));
        let to_port = join([protocol(entry.protocol), port(entry.port)]);
        match entry.host_ip {
            None => {
                any6.extend(data6.map(|data| (to_port.clone(), data)));
                any.insert(to_port, data);
            }
            Some(IpAddr::V4(ip)) => {
                by_address.insert([&address(ip)[..], &to_port].concat(), data);
            }
            Some(IpAddr::V6(ip)) => {
                let key = [&ip.octets()[..], &to_port].concat();
                by_address6.extend(data6.map(|data| (key, data)));
            }
        }
    }
    Content::from([
        ("pub", any),
        ("pubip", by_address),
        ("pub6", any6),
        ("pubip6", by_address6),
    ])
}

/// Returns the elements that do not forward to any of these subnets.
pub(crate) fn leading_elsewhere(content: &Content, known: &[Net]) -> Content {
    // The data is an address and a port.
    let is_elsewhere = |data: &[u8]| {
        let addr = data
            .len()
            .checked_sub(4)
            .and_then(|end| parse(&data[..end]));
        addr.is_some_and(|addr| !known.iter().any(|net| net.contains(addr)))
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

/// Returns the uplink port for a port that is published on one address.
pub(crate) fn uplink_port(content: &Content, entry: (Protocol, IpAddr, u16)) -> Option<u16> {
    let (set, address) = match entry.1 {
        IpAddr::V4(ip) => ("pubip", ip.octets().to_vec()),
        IpAddr::V6(ip) => ("pubip6", ip.octets().to_vec()),
    };
    let key = [&address[..], &protocol(entry.0), &port(entry.2)].concat();
    // The port follows an address of the same IP version.
    let found = content.get(set)?.get(&key)?.get(address.len()..)?;
    Some(u16::from_be_bytes(found.get(..2)?.try_into().ok()?))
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

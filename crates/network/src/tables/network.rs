//! The nftables table in a network's namespace: VIPs, published ports and outgoing traffic.
//!
//! ```text
//! svc     vip → number of backends                  a packet to a vip: count, then a random number
//! be      vip . index → backend                     below it, then DNAT
//! pick    count → chain nCOUNT                      (0 → connection refused)
//! svcp    protocol . port → number of backends      the same for packets from the host to a port of
//! bep     protocol . port . index → backend . port  the uplink's address
//! pickp   count → chain pCOUNT
//! direct  protocol . port → container . port        a published port of one container
//! bep6    protocol . port . index → backend . port  the same as `bep` and `direct` for IPv6
//! direct6 protocol . port → container . port        clients
//! self    backend . backend                         a backend that reached itself by a vip
//! svc6, be6, self6                                  the same for the IPv6 vips of a dual-stack network
//! ```
//!
//! On a multi-node ingress network, three more chains route replies through the node at which the connection entered.
//!
//! Only `pick` and `pickp` contain verdicts, because the kernel walks a verdict map at every change. They stay small, and
//! change only when a new backend count first appears. Counts and indices are passed in the packet mark, so that `nft list`
//! can print the rules.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use super::{Content, address, address6, closing, join, number, port, protocol, slots::Slots};
use crate::{
    endpoint::INTERFACE_PREFIX,
    ipv6::{Addresses, Prefix},
    model::{NetworkState, Protocol, PublishedTarget},
    netlink::{
        Net,
        nft::{Chain, Data, Elements, Expr, Field, Hook, Set, Table, reg},
    },
    overlay::DEVICE,
    subnet6::Subnet6,
};

pub(crate) const TABLE: &str = "shoal";
/// The network's end of its uplink.
pub(crate) const UPLINK: &str = "uplink";
/// Chains for up to this many backends are created with the table, and others on demand.
const COUNTS_AT_FIRST: u32 = 8;

/// Before connection tracking.
pub(super) const RAW: i32 = -300;
/// After it, and before addresses are translated.
pub(super) const MANGLE: i32 = -150;
const DSTNAT: i32 = -100;
const SRCNAT: i32 = 100;
pub(super) const TCP: u8 = 6;
const UDP: u8 = 17;

/// A port on the uplink address, and its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) protocol: Protocol,
    /// The port that the host forwards to. It equals the published port, unless several host addresses publish that port
    /// with different targets.
    pub(crate) port: u16,
    pub(crate) to: PublishedTarget,
}

impl Entry {
    /// Returns the key, which is unique within a network.
    pub(crate) fn key(&self) -> (Protocol, u16) {
        (self.protocol, self.port)
    }

    /// Returns the target VIP, or `None` if the target is a container.
    pub(crate) fn vip(&self) -> Option<Ipv4Addr> {
        match self.to {
            PublishedTarget::Vip { addr, .. } => Some(addr),
            PublishedTarget::Container { .. } => None,
        }
    }
}

/// Returns the backend counts that need a chain.
pub(crate) fn counts(backends: impl IntoIterator<Item = usize>) -> BTreeSet<u32> {
    let used = backends
        .into_iter()
        .filter_map(|n| u32::try_from(n).ok())
        .filter(|n| *n > 0);
    (1..=COUNTS_AT_FIRST).chain(used).collect()
}

/// The properties of a network that determine its rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    gateway: Ipv4Addr,
    /// Set if the network has an IPv6 subnet, and therefore IPv6 VIPs.
    gateway6: Option<Ipv6Addr>,
    /// The uplink's IPv4 and IPv6 addresses.
    uplink: Option<(Ipv4Addr, Option<IpAddr>)>,
    has_v6: bool,
    /// The host routes to the containers, so it sees them by their own addresses.
    host_access: bool,
    /// Like `host_access`, for IPv6.
    host_access6: bool,
    /// Connections may enter by one node and be answered on another.
    is_mesh: bool,
    isolates: bool,
    is_inbound_only: bool,
}

impl Layout {
    /// Returns the layout of `state`. `of_uplinks` is the prefix of the uplink's IPv6 address.
    pub(crate) fn of(state: &NetworkState, uplink: Option<Ipv4Addr>, of_uplinks: Prefix) -> Self {
        let v6 = |addr| state.has_egress6().then(|| of_uplinks.addr(addr).into());
        Self {
            gateway: state.gateway,
            gateway6: state.subnet6.as_ref().map(|own| own.gateway),
            uplink: uplink.map(|addr| (addr, v6(addr))),
            has_v6: state.ipv6,
            host_access: state.has_host_access(),
            host_access6: state.access6().is_some(),
            is_mesh: state.is_mesh(),
            isolates: state.isolates(),
            is_inbound_only: state.is_inbound_only,
        }
    }
}

/// Returns a network's table, with chains for these backend counts.
pub(crate) fn table(layout: &Layout, counts: &BTreeSet<u32>) -> Table {
    use Field::{Address, Address6, Mark, Port, Protocol};

    let map = |name, key, data| Set::new(name, key, Data::Fields(data));
    let sets = vec![
        map("svc", &[Address], &[Mark]),
        map("be", &[Address, Mark], &[Address]),
        Set::new("pick", &[Mark], Data::Chain),
        map("svcp", &[Protocol, Port], &[Mark]),
        map("bep", &[Protocol, Port, Mark], &[Address, Port]),
        Set::new("pickp", &[Mark], Data::Chain),
        map("direct", &[Protocol, Port], &[Address, Port]),
        map("bep6", &[Protocol, Port, Mark], &[Address6, Port]),
        map("direct6", &[Protocol, Port], &[Address6, Port]),
        Set::new("self", &[Address, Address], Data::None),
        map("svc6", &[Address6], &[Mark]),
        map("be6", &[Address6, Mark], &[Address6]),
        Set::new("self6", &[Address6, Address6], Data::None),
        closing::set(),
    ];
    let reject = vec![
        vec![Expr::ProtocolIs(TCP), Expr::RejectTcp],
        vec![Expr::RejectPort],
    ];
    let mut chains = vec![
        Chain::nat("pre", Hook::Prerouting, DSTNAT, prerouting(layout)),
        Chain::nat("post", Hook::Postrouting, SRCNAT, postrouting(layout)),
        Chain::regular("none", reject),
    ];
    chains.extend(closing::chains());
    for count in counts {
        chains.extend(chains_for(*count));
    }
    if layout.is_mesh {
        chains.extend(mesh());
    }
    if layout.isolates {
        chains.push(isolation());
    }
    if layout.is_inbound_only {
        chains.push(inbound_only());
    }
    if layout.has_v6 {
        chains.push(own_address());
    }
    Table {
        name: TABLE.to_owned(),
        sets,
        chains,
    }
}

/// Returns the two chains that pick one of `count` backends at random: one for the VIP, and one for published ports.
pub(crate) fn chains_for(count: u32) -> [Chain; 2] {
    let draw = |modulus| {
        [
            Expr::Random {
                to: reg::R0,
                modulus,
            },
            Expr::SetMark(reg::R0),
        ]
    };
    let to_vip = |modulus| {
        let find = [
            Expr::DestinationAddress(reg::R0),
            Expr::Mark(reg::R1),
            Expr::Map("be"),
            Expr::DnatAddress,
        ];
        [&[Expr::IsV4][..], &draw(modulus), &find].concat()
    };
    let to_vip6 = |modulus| {
        let find = [
            Expr::DestinationAddress6(reg::R0),
            Expr::Mark(reg::R4),
            Expr::Map("be6"),
            Expr::DnatAddress6,
        ];
        [&[Expr::IsV6][..], &draw(modulus), &find].concat()
    };
    let to_port = |modulus, version, set, to| {
        let find = [
            Expr::Protocol(reg::R0),
            Expr::DestinationPort(reg::R1),
            Expr::Mark(reg::R2),
            Expr::Map(set),
            to,
        ];
        [&[version], &draw(modulus)[..], &find].concat()
    };
    let to_port4 = |modulus| to_port(modulus, Expr::IsV4, "bep", Expr::Dnat);
    let to_port6 = |modulus| to_port(modulus, Expr::IsV6, "bep6", Expr::Dnat6);
    // A transaction can shrink the count between the two lookups, so the random index may not exist. The second rule
    // falls back to index 0.
    let port_rules = vec![to_port4(count), to_port4(1), to_port6(count), to_port6(1)];
    let vip_rules = vec![to_vip(count), to_vip(1), to_vip6(count), to_vip6(1)];
    [
        Chain::regular(format!("n{count}"), vip_rules),
        Chain::regular(format!("p{count}"), port_rules),
    ]
}

/// Returns the elements that map these backend counts to their chains.
pub(crate) fn picks(counts: &BTreeSet<u32>) -> Content {
    let chains = |prefix: char| {
        counts
            .iter()
            .map(move |n| (number(*n).to_vec(), format!("{prefix}{n}").into_bytes()))
    };
    let none = (number(0).to_vec(), b"none".to_vec());
    Content::from([
        ("pick", chains('n').chain([none]).collect()),
        ("pickp", chains('p').collect()),
    ])
}

/// Returns the elements for published ports, using the backend indices in `slots`. With `v6`, it includes those for IPv6
/// clients.
pub(crate) fn ports(entries: &[Entry], slots: &Slots, v6: Option<Addresses<'_>>) -> Content {
    let v6 = |container| v6?.of(container);
    let (mut counts, mut backends) = (Elements::new(), Elements::new());
    let (mut direct, mut direct6) = (Elements::new(), Elements::new());
    let mut backends6 = Elements::new();
    for entry in entries {
        let key = [protocol(entry.protocol), port(entry.port)];
        match entry.to {
            PublishedTarget::Vip { addr, port: target } => {
                let slots = slots.get(&addr).map(Vec::as_slice).unwrap_or_default();
                for (index, backend) in (0..).zip(slots) {
                    let key = join([key[0], key[1], number(index)]);
                    if let Some(addr) = v6(*backend) {
                        backends6.insert(key.clone(), address6(addr, target));
                    }
                    backends.insert(key, join([address(*backend), port(target)]));
                }
                let count = u32::try_from(slots.len()).expect("fewer than 2^32 addresses");
                counts.insert(join(key), number(count).to_vec());
            }
            PublishedTarget::Container { addr, port: target } => {
                if let Some(addr) = v6(addr) {
                    direct6.insert(join(key), address6(addr, target));
                }
                direct.insert(join(key), join([address(addr), port(target)]));
            }
        }
    }
    Content::from([
        ("svcp", counts),
        ("bep", backends),
        ("direct", direct),
        ("bep6", backends6),
        ("direct6", direct6),
    ])
}

/// Returns the elements for backends that can reach themselves through a VIP.
pub(crate) fn selves<'a>(backends: impl IntoIterator<Item = &'a Ipv4Addr>) -> Elements {
    backends
        .into_iter()
        .map(|addr| (join([address(*addr); 2]), Vec::new()))
        .collect()
}

/// Adds the IPv6 counterparts of the VIP elements in `content`. Both families use the same backend indices.
pub(crate) fn add_vips6(content: &mut Content, subnet: Option<&Subnet6>) {
    // Converts the first `count` fields, which are addresses, and copies the others.
    let widen = |fields: &[u8], count: usize| {
        let (addrs, rest) = fields.split_at_checked(4 * count)?;
        let mut wide = Vec::new();
        for addr in addrs.chunks(4) {
            let addr = <[u8; 4]>::try_from(addr).ok()?;
            wide.extend(subnet?.of(addr.into())?.octets());
        }
        wide.extend(rest);
        Some(wide)
    };
    // Each set, with the number of addresses in its keys and in its data.
    for (v4, v6, in_key, in_data) in [
        ("svc", "svc6", 1, 0),
        ("be", "be6", 1, 1),
        ("self", "self6", 2, 0),
    ] {
        let elements = subnet.and_then(|_| content.get(v4)).into_iter().flatten();
        let elements: Elements = elements
            .filter_map(|(key, data)| widen(key, in_key).zip(widen(data, in_data)))
            .collect();
        content.insert(v6, elements);
    }
}

/// All backends of a state.
pub(crate) fn backends(state: &NetworkState) -> impl Iterator<Item = &Ipv4Addr> {
    state.vips.iter().flat_map(|vip| &vip.backends)
}

fn prerouting(layout: &Layout) -> Vec<Vec<Expr>> {
    // The count goes through the mark: a map's result cannot be printed as the key of another.
    let pick = |set, chains| {
        [
            Expr::Map(set),
            Expr::SetMark(reg::R0),
            Expr::Mark(reg::R0),
            Expr::VerdictMap(chains),
        ]
    };
    let mut rules = vec![
        [
            &[Expr::IsV4, Expr::DestinationAddress(reg::R0)][..],
            &pick("svc", "pick"),
        ]
        .concat(),
    ];
    if layout.gateway6.is_some() {
        let to_vip = [Expr::IsV6, Expr::DestinationAddress6(reg::R0)];
        rules.push([&to_vip[..], &pick("svc6", "pick")].concat());
    }
    let mut from_host = |version, addr, direct, to| {
        let from_host = [
            version,
            Expr::From(UPLINK),
            Expr::DestinationIn(Net::host(addr)),
            Expr::Protocol(reg::R0),
            Expr::DestinationPort(reg::R1),
        ];
        let to_container = [Expr::Map(direct), to];
        rules.push([&from_host[..], &pick("svcp", "pickp")].concat());
        rules.push([&from_host[..], &to_container].concat());
        // A datagram that found no backend must not be tracked. Each further one would renew the
        // entry, and the flow would stay untranslated after a backend has started.
        rules.push([&from_host[..3], &[Expr::ProtocolIs(UDP), Expr::RejectPort]].concat());
    };
    if let Some((addr, v6)) = layout.uplink {
        from_host(Expr::IsV4, addr.into(), "direct", Expr::Dnat);
        if let Some(addr) = v6 {
            from_host(Expr::IsV6, addr, "direct6", Expr::Dnat6);
        }
    }
    rules
}

/// Returns the chain that blocks traffic between containers.
fn isolation() -> Chain {
    let rule = vec![
        Expr::FromPrefix(INTERFACE_PREFIX.to_owned()),
        Expr::ToPrefix(INTERFACE_PREFIX.to_owned()),
        Expr::Drop,
    ];
    Chain::filter("isolate", Hook::Forward, 0, vec![rule])
}

/// Returns the chain that lets only replies leave the network. Connections fail at once, so that
/// programs do not wait for a timeout when they start.
fn inbound_only() -> Chain {
    let rules = vec![
        vec![Expr::To(UPLINK), Expr::IsReply(true), Expr::Accept],
        vec![Expr::To(UPLINK), Expr::ProtocolIs(TCP), Expr::RejectTcp],
        vec![Expr::To(UPLINK), Expr::RejectPort],
    ];
    Chain::filter("inbound", Hook::Forward, 0, rules)
}

/// Returns the chain that drops spoofed IPv6 source addresses, because IPv6 has no `rp_filter`.
fn own_address() -> Chain {
    let from_container = Expr::FromPrefix(INTERFACE_PREFIX.to_owned());
    let rule = vec![
        Expr::IsV6,
        from_container,
        Expr::SourceIsElsewhere,
        Expr::Drop,
    ];
    Chain::filter("own", Hook::Prerouting, RAW, vec![rule])
}

/// Returns the chains that route replies through the node at which a connection entered. The last four bytes of that
/// node's tunnel MAC address identify it. The mark is cleared on the way out, so that it cannot affect the host's
/// routing of the VXLAN packets.
///
/// The mark that a packet got here must not be seen by the host's rules, when they decide where the
/// tunnel's own packets go.
fn mesh() -> [Chain; 3] {
    // A client can use the same source port to reach the same backend through two nodes. Each node therefore has its own
    // conntrack zone, and the kernel changes the source port if two connections would look identical to the backend.
    let zone = vec![
        Expr::From(DEVICE),
        Expr::SenderLow(reg::R0),
        Expr::SetOriginalZone(reg::R0),
    ];
    let mark_request = vec![
        Expr::From(DEVICE),
        Expr::IsReply(false),
        Expr::Sender(reg::R0),
        Expr::SetConnectionMark(reg::R0),
        Expr::SetMark(reg::R0),
    ];
    let mark_reply = vec![
        Expr::IsReply(true),
        Expr::ConnectionMark(reg::R0),
        Expr::SetMark(reg::R0),
    ];
    let unmark = vec![Expr::To(DEVICE), Expr::Unmark];
    let node = vec![mark_request, mark_reply];
    [
        Chain::filter("zone", Hook::Prerouting, RAW, vec![zone]),
        Chain::filter("node", Hook::Prerouting, MANGLE, node),
        Chain::filter("leave", Hook::Postrouting, MANGLE, vec![unmark]),
    ]
}

fn postrouting(layout: &Layout) -> Vec<Vec<Expr>> {
    // If a backend reaches itself through a VIP, its reply would bypass the reverse translation. Use the gateway as the
    // source, so that the reply returns here.
    let mut rules = vec![vec![
        Expr::IsV4,
        Expr::SourceAddress(reg::R0),
        Expr::DestinationAddress(reg::R1),
        Expr::In("self"),
        Expr::Snat(layout.gateway.into()),
    ]];
    rules.extend(layout.gateway6.map(|gateway| {
        vec![
            Expr::IsV6,
            Expr::SourceAddress6(reg::R0),
            Expr::DestinationAddress6(reg::R4),
            Expr::In("self6"),
            Expr::Snat(gateway.into()),
        ]
    }));
    // Hide the containers' addresses from the host unless it routes to them, so that networks can overlap.
    let mut leaving = |version, addr| rules.push(vec![version, Expr::To(UPLINK), Expr::Snat(addr)]);
    if let Some((addr, v6)) = layout.uplink {
        if !layout.host_access {
            leaving(Expr::IsV4, addr.into());
        }
        if let Some(addr) = v6.filter(|_| !layout.host_access6) {
            leaving(Expr::IsV6, addr);
        }
    }
    rules
}

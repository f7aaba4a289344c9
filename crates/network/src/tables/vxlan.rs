//! The optional filter in the host's table that drops VXLAN packets unless they come from a node.
//!
//! VXLAN has no authentication, and the kernel accepts it on every address of the host, including public ones.

use std::net::IpAddr;

use super::{Content, bridge, join, port, protocol};
use crate::{
    model::{Overlay, Protocol},
    netlink::nft::{Chain, Data, Elements, Expr, Field, Hook, Set, Table, reg},
};

const PORTS: &str = "vxlan";
const NODES: &str = "nodes";
const NODES6: &str = "nodes6";

pub(crate) fn add_filter(table: &mut Table) {
    table.sets.extend([
        Set::new(PORTS, &[Field::Protocol, Field::Port], Data::None),
        Set::new(NODES, &[Field::Address], Data::None),
        Set::new(NODES6, &[Field::Address6], Data::None),
    ]);
    let rule = |version, source, nodes| {
        vec![
            version,
            Expr::Protocol(reg::R0),
            Expr::DestinationPort(reg::R1),
            Expr::In(PORTS),
            source,
            Expr::NotIn(nodes),
            Expr::Drop,
        ]
    };
    let rules = vec![
        rule(Expr::IsV4, Expr::SourceAddress(reg::R0), NODES),
        rule(Expr::IsV6, Expr::SourceAddress6(reg::R0), NODES6),
    ];
    let chain = Chain::filter("vxlan", Hook::Input, 0, rules);
    table.chains.push(chain);
    // Containers on a bridge can forge a node's address. Older kernels allow the reverse path check only before routing.
    let forged = vec![
        Expr::Protocol(reg::R0),
        Expr::DestinationPort(reg::R1),
        Expr::In(PORTS),
        Expr::Incoming(reg::R0),
        Expr::In(bridge::ALL),
        Expr::SourceIsElsewhere,
        Expr::Drop,
    ];
    let chain = Chain::filter("vxlan_source", Hook::Prerouting, -300, vec![forged]);
    table.chains.push(chain);
}

/// Returns the elements that admit the peers of `overlays`.
///
/// `current` is the table's content if some networks are not known yet, as after a restart. Their tunnels still exist, so
/// that content stays until an overlay replaces it.
pub(crate) fn elements<'a>(
    overlays: impl Iterator<Item = &'a Overlay>,
    current: Option<&Content>,
) -> Content {
    let (mut ports, mut nodes, mut nodes6) = (Elements::new(), Elements::new(), Elements::new());
    // An encrypted network may have fewer peers than the others.
    let Some(overlay) = overlays.max_by_key(|overlay| overlay.peers.len()) else {
        let kept = |set| current.and_then(|content| content.get(set)).cloned();
        return [PORTS, NODES, NODES6]
            .map(|set| (set, kept(set).unwrap_or_default()))
            .into();
    };
    let key = join([protocol(Protocol::Udp), port(overlay.port)]);
    ports.insert(key, Vec::new());
    for peer in &overlay.peers {
        match peer {
            IpAddr::V4(addr) => nodes.insert(addr.octets().to_vec(), Vec::new()),
            IpAddr::V6(addr) => nodes6.insert(addr.octets().to_vec(), Vec::new()),
        };
    }
    Content::from([(PORTS, ports), (NODES, nodes), (NODES6, nodes6)])
}

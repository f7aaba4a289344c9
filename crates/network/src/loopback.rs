//! Several nodes on one host, each at a loopback address.
//!
//! A loopback address can be neither a next hop nor a destination in another namespace. So each
//! node replaces `127.a.b.c` by the alias `240.a.b.c` (reserved, RFC 1112) in its tunnels, and
//! gives the host its own alias on the uplink of the [namespace for traffic between
//! nodes](crate::shared_host). The alias disappears with that uplink.

use std::net::{IpAddr, Ipv4Addr};

use crate::model::Overlay;

const LOOPBACK: u8 = 127;
const ALIAS: u8 = 240;

/// Replaces the node addresses of `overlay` by their aliases if this node and another have loopback addresses.
pub(crate) fn use_aliases(overlay: &mut Overlay) {
    let is_loopback = |addr: &IpAddr| addr.is_ipv4() && addr.is_loopback();
    let mut others = overlay.peers.iter().filter(|peer| **peer != overlay.local);
    if !is_loopback(&overlay.local) || !others.any(is_loopback) {
        return;
    }
    let alias = |addr| renumber(addr, LOOPBACK, ALIAS);
    overlay.local = alias(overlay.local);
    for set in [&mut overlay.peers, &mut overlay.silent] {
        *set = set.iter().copied().map(alias).collect();
    }
    for node in overlay.remote.values_mut() {
        *node = alias(*node);
    }
    if let Some(keys) = &mut overlay.keys {
        let renamed = std::mem::take(keys).into_iter();
        *keys = renamed.map(|(node, key)| (alias(node), key)).collect();
    }
}

/// Returns the address by which the cluster knows a node.
pub(crate) fn original(addr: IpAddr) -> IpAddr {
    renumber(addr, ALIAS, LOOPBACK)
}

pub(crate) fn is_alias(addr: IpAddr) -> bool {
    original(addr) != addr
}

fn renumber(addr: IpAddr, from: u8, to: u8) -> IpAddr {
    match addr {
        IpAddr::V4(ip) if ip.octets()[0] == from => {
            let [_, a, b, c] = ip.octets();
            Ipv4Addr::new(to, a, b, c).into()
        }
        other => other,
    }
}

//! Finds the remote addresses whose connections are broken by a network change.

use std::net::Ipv4Addr;

use crate::model::NetworkState;

/// Addresses on other nodes that may still have connections.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Departed {
    /// Addresses whose node has left, and that have not moved to another node.
    pub(crate) lost: Vec<Ipv4Addr>,
    /// Addresses that were removed from a node that is still present.
    pub(crate) ended: Vec<Ipv4Addr>,
    /// Addresses whose node has stopped replying to probes.
    pub(crate) silent: Vec<Ipv4Addr>,
}

impl Departed {
    pub(crate) fn between(old: &NetworkState, new: &NetworkState) -> Self {
        let mut departed = Self::default();
        let (Some(old), Some(new)) = (&old.overlay, &new.overlay) else {
            return departed;
        };
        for (addr, node) in &old.remote {
            let now = new.remote.get(addr);
            if !new.peers.contains(node) {
                departed.lost.extend(now.is_none().then_some(*addr));
            } else if now != Some(node) {
                departed.ended.push(*addr);
            }
        }
        if new.silent.is_subset(&old.silent) {
            return departed;
        }
        let fell_silent = |node| new.silent.contains(node) && !old.silent.contains(node);
        let remote = new.remote.iter().filter(|(_, node)| fell_silent(*node));
        departed.silent = remote.map(|(addr, _)| *addr).collect();
        departed
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, net::IpAddr};

    use super::*;
    use crate::{Driver, Overlay};

    fn node(n: u8) -> IpAddr {
        [192, 0, 2, n].into()
    }

    fn addr(n: u8) -> Ipv4Addr {
        [10, 0, 1, n].into()
    }

    fn state(peers: &[u8], remote: &[(u8, u8)], silent: &[u8]) -> NetworkState {
        let nodes = |nodes: &[u8]| nodes.iter().copied().map(node).collect::<BTreeSet<_>>();
        NetworkState {
            id: "a".to_owned(),
            name: "a".to_owned(),
            subnet: "10.0.1.0/24".parse().unwrap(),
            gateway: addr(1),
            internal: false,
            driver: Driver::Overlay,
            mtu: None,
            ipv6: false,
            subnet6: None,
            vips: Vec::new(),
            published: Vec::new(),
            names: Default::default(),
            is_inbound_only: false,
            group_names: Default::default(),
            overlay: Some(Overlay {
                vni: 4097,
                port: 4789,
                local: node(1),
                peers: nodes(peers),
                remote: remote.iter().map(|(a, n)| (addr(*a), node(*n))).collect(),
                silent: nodes(silent),
                keys: None,
                behind_nat: BTreeSet::new(),
            }),
        }
    }

    #[test]
    fn an_overlay_network_determines_why_a_remote_address_became_unreachable() {
        let old = state(&[2, 3, 4], &[(5, 2), (6, 2), (7, 3), (8, 3), (9, 4)], &[]);
        assert_eq!(Departed::between(&old, &old), Departed::default());
        // Node 2 is gone, and one of its addresses has moved. Node 3 has lost an address. Node 4 is
        // silent.
        let new = state(&[3, 4], &[(6, 3), (8, 3), (9, 4)], &[4]);
        let departed = Departed {
            lost: vec![addr(5)],
            ended: vec![addr(7)],
            silent: vec![addr(9)],
        };
        assert_eq!(Departed::between(&old, &new), departed);
        assert_eq!(Departed::between(&new, &new), Departed::default());
    }
}

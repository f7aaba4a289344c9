//! Finds the containers whose flows a change of the network breaks. This module is pure.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use crate::model::{NetworkState, Overlay};

/// The addresses of containers that may still have flows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Departed {
    /// The containers that have ended or were replaced. Another one may have the address now.
    pub(crate) ended: BTreeSet<Ipv4Addr>,
    /// The containers that have become [stranded](Overlay::stranded).
    pub(crate) stranded: BTreeSet<Ipv4Addr>,
    /// The containers whose node has stopped replying to probes.
    pub(crate) silent: BTreeSet<Ipv4Addr>,
    /// If this is set, every address of the subnet that it lacks has ended. A restarted daemon
    /// needs it, because it does not know which changes it has missed.
    pub(crate) survivors: Option<BTreeSet<Ipv4Addr>>,
}

impl Departed {
    pub(crate) fn between(old: &NetworkState, new: &NetworkState) -> Self {
        let (Some(old), Some(new)) = (&old.overlay, &new.overlay) else {
            return Self::default();
        };

        let owners = old.owners.iter();
        let ended = owners.filter(|(addr, owner)| new.owners.get(addr) != Some(owner));
        let fell_silent = &new.silent - &old.silent;
        let remote = new.remote.iter().take_while(|_| !fell_silent.is_empty());
        let silent = remote.filter(|(_, node)| fell_silent.contains(node));
        Self {
            ended: ended.map(|(addr, _)| *addr).collect(),
            stranded: &new.stranded - &old.stranded,
            silent: silent.map(|(addr, _)| *addr).collect(),
            survivors: None,
        }
    }

    /// Returns what an earlier daemon may have missed. `attached` are the containers of this
    /// node, which a saved state may not list yet.
    pub(crate) fn before_restart(
        state: &NetworkState,
        attached: impl Iterator<Item = Ipv4Addr>,
    ) -> Self {
        let survivors = |overlay: &Overlay| {
            let owned = overlay.owners.keys().copied();
            owned.chain(attached).chain([state.gateway]).collect()
        };
        Self {
            survivors: state.overlay.as_ref().map(survivors),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds the departures of a later change.
    pub(crate) fn extend(&mut self, later: Self) {
        self.ended.extend(later.ended);
        self.stranded.extend(later.stranded);
        self.silent.extend(later.silent);
        // An earlier list lacks the containers that have started since.
        self.survivors = later.survivors;
    }
}

/// Returns whether a node that had containers is no longer a peer.
pub(crate) fn has_lost_node(old: &NetworkState, new: &NetworkState) -> bool {
    let (Some(old), Some(new)) = (&old.overlay, &new.overlay) else {
        return false;
    };
    let is_lost = |(addr, node): (&Ipv4Addr, &IpAddr)| {
        !new.peers.contains(node) && !new.remote.contains_key(addr)
    };
    !old.peers.is_subset(&new.peers) && old.remote.iter().any(is_lost)
}

#[cfg(test)]
mod tests {
    use shoal_types::TaskId;

    use super::*;
    use crate::Driver;

    fn node(n: u8) -> IpAddr {
        [192, 0, 2, n].into()
    }

    fn addr(n: u8) -> Ipv4Addr {
        [10, 0, 1, n].into()
    }

    /// Returns a network with the containers 5 and 6 on node 2, and 7 on node 3.
    fn state(edit: impl FnOnce(&mut Overlay)) -> NetworkState {
        let owner = |n| (addr(n), TaskId::from_random([n; 17]));
        let mut overlay = Overlay {
            vni: 4097,
            port: 4789,
            local: node(1),
            peers: [node(2), node(3)].into(),
            remote: [(addr(5), node(2)), (addr(6), node(2)), (addr(7), node(3))].into(),
            owners: [5, 6, 7].map(owner).into(),
            stranded: BTreeSet::new(),
            silent: BTreeSet::new(),
            keys: None,
            behind_nat: BTreeSet::new(),
        };
        edit(&mut overlay);
        let subnet = "10.0.1.0/24".parse().unwrap();
        NetworkState {
            overlay: Some(overlay),
            ..NetworkState::new("a", subnet, addr(1), Driver::Overlay)
        }
    }

    #[test]
    fn a_container_has_ended_when_its_address_has_no_owner_or_another_one() {
        let new = state(|overlay| {
            overlay.owners.remove(&addr(5));
            let other = TaskId::from_random([9; 17]);
            overlay.owners.insert(addr(6), other);
        });
        let ended = Departed::between(&state(|_| {}), &new).ended;
        assert_eq!(ended, [addr(5), addr(6)].into());
        assert!(Departed::between(&new, &new).is_empty());
    }

    #[test]
    fn a_node_that_changes_its_address_keeps_its_containers() {
        let new = state(|overlay| {
            overlay.peers = [node(2), node(4)].into();
            overlay.remote.insert(addr(7), node(4));
        });
        assert!(Departed::between(&state(|_| {}), &new).is_empty());
        assert!(!has_lost_node(&state(|_| {}), &new));
    }

    #[test]
    fn an_outage_is_reported_only_when_it_begins() {
        let new = state(|overlay| {
            overlay.silent.insert(node(3));
            overlay.stranded.insert(addr(7));
        });
        let departed = Departed {
            stranded: [addr(7)].into(),
            silent: [addr(7)].into(),
            ..Departed::default()
        };
        assert_eq!(Departed::between(&state(|_| {}), &new), departed);
        assert!(Departed::between(&new, &new).is_empty());
    }

    #[test]
    fn a_restart_spares_the_gateway_and_attached_containers() {
        let departed = Departed::before_restart(&state(|_| {}), [addr(9)].into_iter());
        assert_eq!(departed.survivors, Some([1, 5, 6, 7, 9].map(addr).into()));
    }
}

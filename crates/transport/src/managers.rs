//! The managers that a node knows, and which of them to try first.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::{Rng, RngExt};
use shoal_types::{NodeId, wire::ManagerPeer};

/// Weights run from `-WEIGHT` to `WEIGHT`.
const WEIGHT: i32 = 128;

/// The known managers, shared by everything on the node that connects to them. Clones share the list.
#[derive(Debug, Clone, Default)]
pub struct Managers(Arc<Mutex<Table>>);

impl Managers {
    /// Replaces the list of managers, and keeps the history of those that remain. An empty list is ignored, because a
    /// cluster always has a manager.
    pub fn set(&self, mut peers: Vec<ManagerPeer>) {
        if peers.is_empty() {
            return;
        }
        peers.sort();
        peers.dedup_by(|a, b| a.node == b.node);
        let mut table = self.table();
        let known = |peer: ManagerPeer| {
            let old = table.known.iter().find(|old| old.peer == peer);
            let weight = old.map_or(0, |old| old.weight);
            Known { peer, weight }
        };
        table.known = peers.into_iter().map(known).collect();
    }

    /// Sets the manager to try first: the last reported leader. It need not be in the list, which
    /// may be outdated.
    pub fn prefer(&self, leader: Option<ManagerPeer>) {
        self.table().preferred = leader;
    }

    /// Returns the managers, ordered by node id.
    pub fn list(&self) -> Vec<ManagerPeer> {
        let table = self.table();
        table.known.iter().map(|known| known.peer.clone()).collect()
    }

    pub fn preferred(&self) -> Option<ManagerPeer> {
        self.table().preferred.clone()
    }

    /// Records that the manager was unreachable or misbehaved. It is no longer preferred, and is
    /// tried later than others.
    pub fn failed(&self, node: NodeId) {
        self.table().observe(node, -WEIGHT);
    }

    /// Records that the manager accepts connections but does not answer. It is tried last from now on.
    pub fn silent(&self, node: NodeId) {
        let mut table = self.table();
        table.observe(node, -WEIGHT);
        if let Some(known) = table.known.iter_mut().find(|known| known.peer.node == node) {
            known.weight = -WEIGHT;
        }
    }

    pub fn succeeded(&self, node: NodeId) {
        self.table().observe(node, WEIGHT);
    }

    /// Returns the preferred manager, then the others in weighted random order. No manager has a
    /// probability of zero.
    pub(crate) fn order(&self, rng: &mut impl Rng) -> Vec<ManagerPeer> {
        let table = self.table();
        let mut order: Vec<ManagerPeer> = table.preferred.iter().cloned().collect();
        let mut rest: Vec<&Known> = table
            .known
            .iter()
            .filter(|known| order.iter().all(|first| first.node != known.peer.node))
            .collect();
        let share = |known: &Known| known.weight + WEIGHT + 1;
        while !rest.is_empty() {
            let mut point = rng.random_range(0..rest.iter().map(|known| share(known)).sum());
            let drawn = rest.iter().position(|known| {
                point -= share(known);
                point < 0
            });
            let drawn = rest.swap_remove(drawn.expect("the point is below the sum of the shares"));
            order.push(drawn.peer.clone());
        }
        order
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }
}

#[derive(Debug, Default)]
struct Table {
    known: Vec<Known>,
    preferred: Option<ManagerPeer>,
}

#[derive(Debug)]
struct Known {
    peer: ManagerPeer,
    weight: i32,
}

impl Table {
    /// Averages the weight with the latest observation, as in SwarmKit's `remotes`.
    fn observe(&mut self, node: NodeId, observed: i32) {
        if let Some(known) = self.known.iter_mut().find(|known| known.peer.node == node) {
            known.weight = i32::midpoint(known.weight, observed);
        }
        if observed < 0 {
            self.preferred.take_if(|preferred| preferred.node == node);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;
    use crate::testing::node;

    fn peer(n: u8) -> ManagerPeer {
        ManagerPeer {
            node: node(n),
            addr: format!("10.0.0.{n}:2377"),
        }
    }

    /// Counts how often each of three managers is tried first in 3,000 draws.
    fn firsts(managers: &Managers) -> [usize; 3] {
        let mut rng = StdRng::seed_from_u64(11);
        let mut firsts = [0; 3];
        for _ in 0..3000 {
            let order = managers.order(&mut rng);
            assert_eq!(order.len(), 3);
            let first = (1..=3).position(|n| order[0] == peer(n));
            firsts[first.expect("one of the three")] += 1;
        }
        firsts
    }

    #[test]
    fn a_node_prefers_managers_that_it_has_reached_before() {
        let managers = Managers::default();
        assert!(managers.order(&mut rand::rng()).is_empty());
        managers.set(vec![peer(3), peer(1), peer(2), peer(1)]);
        assert_eq!(managers.list(), [peer(1), peer(2), peer(3)]);
        assert!(firsts(&managers).iter().all(|n| (900..1100).contains(n)));

        // The weights become 194 for the good manager, 33 for the bad one and 129 for the new one.
        managers.succeeded(peer(1).node);
        managers.failed(peer(2).node);
        managers.failed(peer(2).node);
        let [good, bad, new] = firsts(&managers);
        assert!(good > new && new > bad * 3, "{good} {bad} {new}");
        assert!(bad > 0, "a failed manager is never retried");
    }

    #[test]
    fn a_node_stops_preferring_an_unreachable_leader() {
        let managers = Managers::default();
        managers.set(vec![peer(1), peer(2), peer(3)]);
        managers.prefer(Some(peer(2)));
        assert_eq!(firsts(&managers), [0, 3000, 0]);
        managers.failed(peer(1).node);
        assert_eq!(managers.preferred(), Some(peer(2)));
        managers.failed(peer(2).node);
        assert_eq!(managers.preferred(), None);
        assert!(firsts(&managers)[1] < 1000);
    }

    #[test]
    fn a_node_tries_the_leader_before_any_other_manager() {
        let managers = Managers::default();
        managers.set(vec![peer(1)]);
        managers.prefer(Some(peer(2)));
        assert_eq!(managers.order(&mut rand::rng()), [peer(2), peer(1)]);
        let moved = ManagerPeer {
            addr: "10.9.9.9:1".to_owned(),
            ..peer(1)
        };
        managers.prefer(Some(moved.clone()));
        assert_eq!(managers.order(&mut rand::rng()), [moved]);
    }

    #[test]
    fn a_failing_manager_keeps_its_low_priority_when_the_list_is_refreshed() {
        let managers = Managers::default();
        managers.set(vec![peer(1), peer(2), peer(3)]);
        for _ in 0..9 {
            managers.failed(peer(1).node);
        }
        managers.set(Vec::new());
        managers.set(vec![peer(2), peer(1), peer(3)]);
        assert!(firsts(&managers)[0] < 50);
        // A new address resets the manager's weight.
        let moved = ManagerPeer {
            addr: "10.9.9.9:1".to_owned(),
            ..peer(1)
        };
        managers.set(vec![moved, peer(2), peer(3)]);
        assert_eq!(managers.table().known[0].weight, 0);
    }

    #[test]
    fn the_priority_of_a_manager_stays_within_fixed_bounds() {
        let managers = Managers::default();
        managers.set(vec![peer(1), peer(2)]);
        for _ in 0..100 {
            managers.failed(peer(1).node);
            managers.succeeded(peer(2).node);
            managers.succeeded(peer(9).node);
        }
        let weights: Vec<i32> = managers.table().known.iter().map(|k| k.weight).collect();
        assert!(weights.iter().all(|w| w.abs() <= WEIGHT), "{weights:?}");
        assert!(weights[0] < -120 && weights[1] > 120, "{weights:?}");
    }
}

//! The data path addresses of all nodes. Sessions share one list, because a copy for each node
//! would need quadratic memory.

use std::sync::Arc;

use shoal_types::{
    NodeId,
    wire::{DataPeer, PeerChanges},
};

/// The peers of one node.
#[derive(Debug, Clone)]
pub(crate) struct Peers {
    /// All nodes with their keys, sorted. An unchanged list keeps its allocation.
    pub(super) all: Arc<[DataPeer]>,
    pub(super) node: NodeId,
    /// Only a node with an encrypted network gets the keys.
    pub(super) with_keys: bool,
}

impl Peers {
    pub(super) fn to_vec(&self) -> Vec<DataPeer> {
        self.select(&self.all)
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.all, &other.all) && self.with_keys == other.with_keys
    }

    /// Returns the node's share of `changes`, which are those of the list of all nodes.
    pub(super) fn share_of(&self, changes: &PeerChanges) -> PeerChanges {
        PeerChanges {
            set: self.select(&changes.set),
            gone: changes.gone.clone(),
        }
    }

    fn select(&self, peers: &[DataPeer]) -> Vec<DataPeer> {
        let others = peers.iter().filter(|peer| peer.node != self.node);
        let shown = others.map(|peer| DataPeer {
            key: peer.key.filter(|_| self.with_keys),
            ..*peer
        });
        shown.collect()
    }
}

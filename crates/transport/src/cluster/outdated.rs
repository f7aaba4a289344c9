//! Remembers the nodes that the listener has refused because of their certificate's dates.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use shoal_types::NodeId;

use crate::identity::Validity;

/// A node that has not called for this long is forgotten.
const RETENTION: Duration = Duration::from_mins(2);

/// The refused nodes. Only certificates that the root signed are recorded. Clones share the data.
#[derive(Debug, Clone, Default)]
pub struct OutdatedPeers(Arc<Mutex<BTreeMap<NodeId, (Validity, Instant)>>>);

impl OutdatedPeers {
    /// Returns the validity of each refused node's certificate.
    pub fn list(&self) -> BTreeMap<NodeId, Validity> {
        let mut peers = self.0.lock();
        peers.retain(|_, (_, at)| at.elapsed() < RETENTION);
        peers
            .iter()
            .map(|(node, (validity, _))| (*node, *validity))
            .collect()
    }

    /// Records a refusal, and returns whether it repeats a recent one.
    pub(super) fn record(&self, node: NodeId, validity: Validity) -> bool {
        let previous = self.0.lock().insert(node, (validity, Instant::now()));
        previous.is_some_and(|(_, at)| at.elapsed() < RETENTION)
    }

    pub(super) fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }
}

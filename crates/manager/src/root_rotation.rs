//! The leader's decisions about replacing the cluster's root certificate.
//!
//! A node changes its roots only by renewing its certificate, and reports them once they are on its disk. The leader starts
//! the next phase when every node has reported the current one, so two nodes are never more than one phase apart.

use std::sync::Arc;

use rand::{Rng, RngExt};
use shoal_raft_store::{Change, State};
use shoal_transport::ca;
use shoal_types::object::{Cluster, Node, RootRotation};

/// Returns the fingerprints that every node must report to end the current phase. The list is empty without a rotation.
pub fn required_roots(cluster: &Cluster) -> Vec<String> {
    if cluster.extensions.root_rotation.is_none() {
        return Vec::new();
    }
    let roots = cluster.trusted_roots().into_iter();
    roots.map(ca::fingerprint).collect()
}

/// Returns the nodes that the current phase waits for, including nodes that are down.
pub(crate) fn pending_nodes(state: &State) -> impl Iterator<Item = &Arc<Node>> {
    let required = state.cluster().map(|cluster| required_roots(cluster));
    let required = required.unwrap_or_default();
    state.nodes().filter(move |node| {
        !required.is_empty() && node.description.extensions.trusted_roots != required
    })
}

/// Returns the change that ends the current phase, if no node is pending.
pub fn advance(state: &State, rng: &mut impl Rng) -> Option<Change> {
    let current = state.cluster()?;
    let phase = current.extensions.root_rotation.as_ref()?;
    if pending_nodes(state).next().is_some() {
        return None;
    }
    let mut cluster = Box::new((**current).clone());
    let trust = &mut cluster.trust;
    cluster.extensions.root_rotation = match phase.clone() {
        RootRotation::Distributing { next, key } => {
            // Join tokens pin the root that signs, so they change now.
            (trust.worker_secret, trust.manager_secret) = (rng.random(), rng.random());
            trust.root_key = key;
            let previous = std::mem::replace(&mut trust.root_certificate, next);
            Some(RootRotation::Renewing { previous })
        }
        RootRotation::Renewing { previous } => Some(RootRotation::Retiring { previous }),
        RootRotation::Retiring { .. } => None,
    };
    let version = current.meta.version;
    Some(Change::UpdateCluster { version, cluster })
}

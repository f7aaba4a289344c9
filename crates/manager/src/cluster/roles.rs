//! Keeps the members of the Raft group in sync with the node roles in the state.
//!
//! A promoted node asks to join once it has opened its store. The leader removes a demoted or removed node here, and
//! retries until that succeeds.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use shoal_raft_store::State;
use shoal_types::{NodeId, spec::Role};
use tokio_util::sync::CancellationToken;

use super::{address::MemberAddress, member, port::Port};

/// The delay before a failed removal is retried.
const RETRY: Duration = Duration::from_secs(1);
/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const GATHER: Duration = Duration::from_millis(100);

/// Runs whenever this manager is the leader, until `stop`.
pub(crate) async fn run(port: Arc<Port>, stop: CancellationToken) {
    let mut states = port.store.watch();
    let mut leading = port.hub.sessions.leading();
    loop {
        let state = states.borrow_and_update().clone();
        let mut again = false;
        if *leading.borrow_and_update() {
            for node in surplus(&state, &members(&port)) {
                if let Err(error) = member::remove(&port, node).await {
                    again = true;
                    tracing::warn!(
                        node.id = %node,
                        error = crate::error_chain(&error),
                        "failed to remove a former manager from the raft group"
                    );
                }
            }
        }
        // All arms are cancel-safe.
        tokio::select! {
            changed = states.changed() => {
                let gathered = stop.run_until_cancelled(tokio::time::sleep(GATHER)).await;
                if changed.is_err() || gathered.is_none() {
                    return;
                }
            }
            changed = leading.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(RETRY), if again => {}
            () = stop.cancelled() => return,
        }
    }
}

fn members(port: &Port) -> BTreeSet<NodeId> {
    let members = port.store.members();
    let address = members.iter().filter_map(|m| MemberAddress::parse(&m.addr));
    address.map(|address| address.node).collect()
}

/// Returns the nodes that are members of the group, or recorded as managers, but should not be.
fn surplus(state: &State, members: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let is_worker = |node: &NodeId| match state.node(node) {
        Some(node) => node.spec.role == Role::Worker,
        // The node was removed, unless the state has no nodes yet.
        None => state.nodes().next().is_some(),
    };
    let noted = state
        .nodes()
        .filter(|node| node.spec.role == Role::Worker && node.manager.is_some());
    let members = members.iter().copied().filter(is_worker);
    let all: BTreeSet<NodeId> = members.chain(noted.map(|node| node.id)).collect();
    all.into_iter().collect()
}

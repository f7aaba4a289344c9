//! Keeps the members of the Raft group in sync with the node roles in the state.
//!
//! A promoted node asks to join once it has opened its store. Here the leader removes demoted and removed nodes, and
//! completes promotions that an earlier leader began. It retries until that succeeds.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use shoal_raft_store::{Member, State};
use shoal_types::NodeId;
use tokio_util::sync::CancellationToken;

use super::{
    address::MemberAddress,
    member,
    port::Port,
    standing::{Repair, Standing, voter_status},
};

/// The delay before a failed repair is retried.
const RETRY: Duration = Duration::from_secs(1);
/// The delay after a state change, so that a busy cluster's changes are handled in batches.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// Runs whenever this manager is the leader, until `stop`.
pub(crate) async fn run(port: Arc<Port>, stop: CancellationToken) {
    let mut states = port.store.watch();
    let mut leading = port.hub.sessions.leading();
    loop {
        let state = states.borrow_and_update().clone();
        let mut again = false;
        if *leading.borrow_and_update() {
            for node in managers(&state, &port.store.members()) {
                again |= !repair(&port, node).await;
            }
            for removal in crate::retirement::record::removals(&state) {
                again |= port
                    .store
                    .propose(crate::propose::command(vec![removal]))
                    .await
                    .is_err();
            }
        }
        // All arms are cancel-safe.
        tokio::select! {
            changed = states.changed() => {
                let gathered = stop.run_until_cancelled(tokio::time::sleep(DEBOUNCE)).await;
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

/// Returns the nodes that are members of the group, or recorded as such.
fn managers(state: &State, members: &[Member]) -> BTreeSet<NodeId> {
    // While the swarm is being created, its first member has no record yet.
    if state.nodes().next().is_none() {
        return BTreeSet::new();
    }
    let addresses = members.iter().filter_map(|m| MemberAddress::parse(&m.addr));
    let listed = state.nodes().filter(|node| node.manager.is_some());
    let nodes = addresses.map(|address| address.node);
    nodes.chain(listed.map(|node| node.id)).collect()
}

/// Makes the node's record and its membership agree. Returns `false` if that failed.
async fn repair(port: &Port, node: NodeId) -> bool {
    // Read the state first: a node that it no longer lists has already left the group.
    let (state, members) = (port.store.state(), port.store.members());
    match Standing::of(&state, &members, node).repair() {
        None => true,
        Some(Repair::Remove) => {
            let removed = member::remove(port, node).await;
            if let Err(error) = &removed {
                let error = crate::error_chain(error);
                tracing::warn!(node.id = %node, error, "failed to remove a former manager from the raft group");
            }
            removed.is_ok()
        }
        Some(Repair::List) => {
            let listed = member::set_manager(port, node, voter_status(&members, node)).await;
            if let Err(error) = &listed {
                tracing::warn!(node.id = %node, %error, "failed to record that the node is a manager");
            }
            listed.is_ok()
        }
    }
}

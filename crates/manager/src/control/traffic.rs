//! Requests that involve all routers. They work only on the leader.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream};
use shoal_types::{
    object::{Node, NodeState},
    wire::{Open, TrafficTotals},
};
use tokio::time::{sleep, timeout};

use super::handle::Control;
use crate::dispatch::assignments::generation;

/// Longer than the time after which a silent node is down, by default.
const APPLY_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(20);
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
const CONCURRENCY: usize = 32;

/// A router's node, and its counts if it has answered.
type Reading = (Arc<Node>, Option<TrafficTotals>);

impl Control {
    /// Waits until the routers use the current state. Returns the nodes that have not confirmed
    /// that, including those that are down.
    pub fn await_routers(&self) -> BoxFuture<'_, Vec<Arc<Node>>> {
        Box::pin(async move {
            let (wanted, sessions) = (generation(&self.store.state()), &self.hub.sessions);
            let applied = async {
                while sessions.applied_by_routers(&self.store.state()) < wanted {
                    sleep(POLL).await;
                }
            };
            let _elapsed = timeout(APPLY_TIMEOUT, applied).await;

            let state = self.store.state();
            let late = state
                .router_nodes()
                .filter(|node| sessions.applied_by(node.id) < wanted);
            late.cloned().collect()
        })
    }

    /// Reads the current counts of all routers.
    pub fn read_routers(&self) -> BoxFuture<'_, Vec<Reading>> {
        Box::pin(async move {
            let (state, mut requests) = (self.store.state(), Vec::new());
            for node in state.router_nodes() {
                requests.push(self.read_router(node.clone()));
            }
            stream::iter(requests)
                .buffer_unordered(CONCURRENCY)
                .collect()
                .await
        })
    }

    async fn read_router(&self, node: Arc<Node>) -> Reading {
        if node.status.state == NodeState::Down {
            return (node, None);
        }

        let totals = self.hub.ask(node.id, Open::Traffic, NODE_TIMEOUT).await;
        (node, totals)
    }
}

//! The measurements of tasks and nodes, which only the leader has.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt, future::BoxFuture, stream};
use shoal_types::{
    ContainerId, NodeId, ServiceId,
    object::{Node, NodeState},
    wire::{History, Open, Period},
};

use super::handle::Control;
use crate::usage::{ClusterUsage, ServiceHistory, limit_sample};

/// The time that a node has to send its history.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of nodes that are asked at once.
const CONCURRENCY: usize = 32;

impl Control {
    /// Returns the recent reports of the nodes. It is empty unless this manager is the leader.
    pub fn usage(&self) -> ClusterUsage {
        self.hub.recent_usage()
    }

    /// Collects the history of a service's tasks from their nodes. Works only on the leader.
    pub fn service_history(&self, id: ServiceId, period: Period) -> BoxFuture<'_, ServiceHistory> {
        Box::pin(async move {
            let state = self.store.state();
            let mut by_node = BTreeMap::<NodeId, Vec<ContainerId>>::new();
            for task in state.tasks_of(id) {
                if let (Some(node), Some(container)) = (task.node, &task.status.container) {
                    by_node.entry(node).or_default().push(container.id);
                }
            }
            let mut requests = Vec::new();
            for (node, containers) in by_node {
                if let Some(node) = state.node(&node) {
                    requests.push(self.node_history(node, Open::History { containers, period }));
                }
            }
            let mut answers = stream::iter(requests).buffer_unordered(CONCURRENCY);
            let mut total = ServiceHistory::default();
            while let Some((hostname, answer)) = answers.next().await {
                let Some(history) = answer else {
                    total.missing_nodes.push(hostname);
                    continue;
                };
                total.history.step = history.step;
                for (time, mut point) in history.points {
                    limit_sample(&mut point.total);
                    total.history.add(time, point);
                }
            }
            total.missing_nodes.sort();
            total
        })
    }

    /// Returns the node's host name, and its answer to `open` if it sends one.
    async fn node_history(&self, node: &Node, open: Open) -> (String, Option<History>) {
        let hostname = node.description.hostname.clone();
        if node.status.state == NodeState::Down {
            return (hostname, None);
        }
        (hostname, self.hub.ask(node.id, open, NODE_TIMEOUT).await)
    }
}

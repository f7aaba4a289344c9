//! The requests that cancel a deployment, and that stop its migrations.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

use futures_util::future::join_all;
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    NodeId, TaskId,
    behavior::{Abort, Probe},
    object::{Grant, Task},
    spec::stack_of,
    wire::Open,
};
use tokio::time::sleep;

use super::plan;
use crate::{Control, ControlError, backups::commit};

/// Longer than a node waits for a migration to end.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// A connection pooler needs a moment to close the server's side of a lost client's connection.
const POOLER_DELAY: Duration = Duration::from_millis(100);

type Orders = BTreeMap<NodeId, BTreeMap<TaskId, Probe>>;

impl Control {
    /// Requests that the deployment of `stack` is undone. `grant` is the access of `user`.
    pub async fn cancel_deployment(
        &self,
        stack: &str,
        user: &str,
        grant: &Grant,
    ) -> Result<(), ControlError> {
        self.state().await?;
        let decide = |state: &State| plan::cancel(state, stack, (user, grant), clock::now());
        commit(&self.store, &decide).await
    }

    /// Stops the tasks `stop`, and ends their database sessions and those of `disconnect`. IDs
    /// that are not of running tasks of `stack` are ignored, because a task may end at any time.
    pub async fn abort_tasks(
        &self,
        stack: &str,
        stop: &[TaskId],
        disconnect: &[TaskId],
    ) -> Result<(), ControlError> {
        let state = self.state().await?;
        let own = |id: &TaskId| {
            let task = state.task(id).map(AsRef::as_ref);
            task.filter(|task| is_of(task, stack) && !task.status.state.is_terminal())
        };
        let mut stops = Orders::new();
        for task in stop.iter().filter_map(own) {
            order(&mut stops, task, Abort::Stop);
        }
        let clients: Vec<&Task> = stop.iter().chain(disconnect).filter_map(own).collect();
        let sessions = session_orders(&state, stack, &clients, stop);

        // The first round frees the database at once. The second ends what a dying script has sent.
        tokio::join!(self.send_orders(&stops), self.send_orders(&sessions));
        if !stops.is_empty() {
            sleep(POOLER_DELAY).await;
            self.send_orders(&sessions).await;
        }
        Ok(())
    }

    async fn send_orders(&self, orders: &Orders) {
        let mut requests = Vec::new();
        for (node, probes) in orders {
            let open = Open::Observe(serde_json::json!(probes).to_string());
            requests.push(self.hub.ask::<String>(*node, open, NODE_TIMEOUT));
        }
        join_all(requests).await;
    }
}

/// Addresses every task that may be a database of `clients`, also that of another project.
fn session_orders(state: &State, stack: &str, clients: &[&Task], stopped: &[TaskId]) -> Orders {
    let attachments = || clients.iter().flat_map(|task| &task.attachments);
    let networks: BTreeSet<_> = attachments().map(|own| own.network).collect();
    let addresses: BTreeSet<IpAddr> = attachments().map(|own| own.addr.into()).collect();

    let mut orders = Orders::new();
    for task in state
        .tasks()
        .filter(|task| !task.status.state.is_terminal())
    {
        let is_own = is_of(task, stack);
        let is_reachable = (task.attachments.iter()).any(|own| networks.contains(&own.network));
        if (is_own || is_reachable) && !stopped.contains(&task.id) {
            let abort = Abort::EndSessions {
                clients: addresses.clone(),
                ends_orphans: is_own,
            };
            order(&mut orders, task, abort);
        }
    }
    orders
}

fn order(orders: &mut Orders, task: &Task, abort: Abort) {
    if let Some(node) = task.node {
        let probe = Probe {
            abort: Some(abort),
            ..Probe::default()
        };
        orders.entry(node).or_default().insert(task.id, probe);
    }
}

fn is_of(task: &Task, stack: &str) -> bool {
    stack_of(&task.service_labels) == Some(stack)
}

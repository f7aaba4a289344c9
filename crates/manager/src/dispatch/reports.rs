//! Commits the agents' reports. All reports that arrive during one commit share the next command.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_raft_store::{Change, ProposeError, Store};
use shoal_types::{TaskId, object::NodeDescription};
use tokio_util::sync::CancellationToken;

use crate::{
    hub::{Hub, Report},
    propose,
};

/// The maximum number of statuses in one command.
const BATCH: usize = 1000;
/// The delay before a failed commit is retried.
const RETRY: Duration = Duration::from_millis(100);

/// Commits reports until `stop`.
pub(crate) async fn run(store: Store, hub: Arc<Hub>, stop: CancellationToken) {
    loop {
        // Cancel-safe: a notification that is not taken is kept, and reports stay where they are.
        tokio::select! {
            () = hub.reports.added.notified() => {}
            () = stop.cancelled() => return,
        }
        let mut has_failed = false;
        loop {
            match commit(&store, &hub).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => {
                    // A broken disk fails every attempt.
                    if !std::mem::replace(&mut has_failed, true) {
                        tracing::warn!(error = %error, "failed to commit the agents' reports");
                    }
                    tokio::select! {
                        () = tokio::time::sleep(RETRY) => {}
                        () = stop.cancelled() => return,
                    }
                }
            }
        }
    }
}

/// Commits one batch, and returns whether there was anything to commit.
async fn commit(store: &Store, hub: &Hub) -> Result<bool, ProposeError> {
    let described = commit_descriptions(store, hub).await?;
    let reports = hub.reports.take_statuses(BATCH);
    if reports.is_empty() {
        return Ok(described);
    }
    match commit_statuses(store, hub, reports).await {
        Ok(()) => Ok(true),
        // The agents will report to the new leader.
        Err(ProposeError::NotLeader { .. } | ProposeError::Stopped) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn commit_descriptions(store: &Store, hub: &Hub) -> Result<bool, ProposeError> {
    let mut descriptions = hub.reports.take_descriptions();
    // The description of a removed node would make the whole command fail.
    let state = store.state();
    descriptions.retain(|node, _| state.node(node).is_some());
    if descriptions.is_empty() {
        return Ok(false);
    }
    let change = |(node, description): (&_, &NodeDescription)| Change::SetNodeDescription {
        id: *node,
        description: Box::new(description.clone()),
    };
    let changes = descriptions.iter().map(change).collect();
    match propose::in_parts(store, propose::command(changes)).await {
        Ok(()) => Ok(true),
        Err(ProposeError::NotLeader { .. } | ProposeError::Stopped) => Ok(false),
        Err(ProposeError::Rejected(_)) => {
            // A node was removed just now. The next attempt omits it.
            hub.reports.requeue_descriptions(descriptions);
            Ok(true)
        }
        Err(error) => {
            hub.reports.requeue_descriptions(descriptions);
            Err(error)
        }
    }
}

/// Commits `reports`, and splits them if they are too large for one command. Requeues those that are not committed.
async fn commit_statuses(
    store: &Store,
    hub: &Hub,
    reports: BTreeMap<TaskId, Report>,
) -> Result<(), ProposeError> {
    let mut parts = vec![reports];
    while let Some(mut reports) = parts.pop() {
        let change = |(task, report): (&_, &Report)| Change::SetTaskStatus {
            id: *task,
            reporter: Some(report.session.node),
            status: report.status.clone(),
        };
        let changes = reports.iter().map(change).collect();
        match store.propose(propose::command(changes)).await {
            Ok(_applied) => {
                for (task, report) in reports {
                    report.session.acknowledge(task, report.status.state);
                }
            }
            Err(ProposeError::TooLarge { .. }) if reports.len() > 1 => {
                let middle = reports.keys().nth(reports.len() / 2).copied();
                let second = middle.map(|middle| reports.split_off(&middle));
                parts.extend(second);
                parts.push(reports);
            }
            Err(error @ ProposeError::TooLarge { .. }) => {
                // A retry would fail again, and block all other reports.
                for (task, report) in reports {
                    tracing::warn!(%error, task.id = %task, "failed to store a task status; dropping it");
                    report.session.acknowledge(task, report.status.state);
                }
            }
            Err(error) => {
                hub.reports.requeue_statuses(reports);
                for part in parts {
                    hub.reports.requeue_statuses(part);
                }
                return Err(error);
            }
        }
    }
    Ok(())
}

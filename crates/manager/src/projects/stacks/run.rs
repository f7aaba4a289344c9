//! The leader's loop that expires and removes stacks, and the requests that users make of it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use shoal_raft_store::{Change, State, Store};
use shoal_transport::{clock, session};
use shoal_types::{
    Id, NodeId, Version,
    object::{PurgeReport, PurgeRequest, StackRecord, kind, project::Action},
    wire::Open,
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{
    expiry, forks, inventory,
    removal::{self, Remover, check_remover},
};
use crate::{
    Control, ControlError,
    backups::commit,
    hub::Hub,
    projects::{
        activity, deployments,
        stack_record::{forget, in_progress, is_current, is_down, update},
    },
    propose,
};

const INTERVAL: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_secs(3);
const PURGE_TIMEOUT: Duration = Duration::from_mins(30);
/// How long a node's description may lag behind its disk.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A node that stays ahead of the managers for this long shows that they were restored.
pub(crate) const AHEAD_LIMIT: Duration = Duration::from_secs(5);
/// The most requests to nodes at a time.
const MAX_JOBS: usize = 64;

type RecordId = Id<kind::StackRecord>;

impl Control {
    /// Starts to remove a stack with its data.
    pub fn remove_stack<'a>(
        &'a self,
        stack: &'a str,
        remover: Remover,
        accepted: &'a [String],
    ) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(async move {
            self.state().await?;
            let decide = |state: &State| -> Result<Vec<Change>, ControlError> {
                check_remover(state, stack, remover)?;
                removal::check_accepted(state, stack, accepted)?;
                Ok(removal::start(
                    state,
                    stack,
                    Id::from_random(rand::random()),
                    None,
                ))
            };
            commit(&self.store, &decide).await
        })
    }

    /// Must precede the creation of a service in `stack`.
    pub fn admit_to_stack<'a>(
        &'a self,
        stack: &'a str,
        must_expire: bool,
    ) -> BoxFuture<'a, Result<(), ControlError>> {
        Box::pin(async move {
            // The lease of a deployment has already settled the stack's expiry.
            let action = self
                .lease
                .and_then(|id| Some(self.store.state().get(id)?.action()));
            if self.lease.is_some() && action.is_none_or(Action::is_deployment) && !must_expire {
                return Ok(());
            }
            commit(&self.store, &|state| {
                expiry::before_service(state, stack, must_expire)
            })
            .await
        })
    }
}

/// Runs for one term of leadership, until it is dropped.
pub(crate) async fn run(store: &Store, hub: &Arc<Hub>) {
    let mut states = store.watch();
    let mut seen = BTreeMap::<RecordId, ((Version, Option<Version>), Instant)>::new();
    let mut jobs = BTreeMap::<(RecordId, NodeId), AbortOnDropHandle<()>>::new();
    let mut ahead_since = None;

    let has_records = |state: &Arc<State>| state.list::<kind::StackRecord>().next().is_some();
    while states.wait_for(has_records).await.is_ok() {
        sleep(INTERVAL).await;
        let state = store.state();
        seen.retain(|id, _| state.get(*id).is_some());
        jobs.retain(|(id, node), job| {
            !job.is_finished() && state.get(*id).is_some() && !is_down(&state, *node)
        });

        let is_ahead = has_node_ahead(&state);
        ahead_since = is_ahead.then(|| ahead_since.unwrap_or_else(Instant::now));

        let ids: Vec<RecordId> = state
            .list::<kind::StackRecord>()
            .map(|record| record.id)
            .collect();
        for id in ids {
            let state = store.state();
            let Some(record) = state.get(id) else {
                continue;
            };
            let lease = deployments::lease_of(&state, &record.name);
            let versions = (record.meta.version, lease.map(|lease| lease.meta.version));
            let last = seen.entry(id).or_insert_with(|| (versions, Instant::now()));
            if last.0 != versions {
                *last = (versions, Instant::now());
            }

            let changes = match ahead_since {
                None => match forks::early_end(&state, record, hub.forks.is_running(id)) {
                    Some(cause) => forks::abort_fork(&state, &record.name, cause),
                    None => plan(&state, record, last.1.elapsed()),
                },
                Some(since) if since.elapsed() >= AHEAD_LIMIT && is_current(&state, record) => {
                    vec![update(record, |body| body.epoch = None)]
                }
                Some(_) => continue,
            };
            if !changes.is_empty()
                && let Err(error) = store.propose(propose::command(changes)).await
            {
                tracing::debug!(%error, stack = record.name, "failed to update the record of a stack");
            }

            for node in nodes_to_ask(&store.state(), &record.name) {
                if jobs.len() < MAX_JOBS {
                    jobs.entry((id, node)).or_insert_with(|| {
                        AbortOnDropHandle::new(tokio::spawn(purge(
                            store.clone(),
                            hub.clone(),
                            id,
                            node,
                        )))
                    });
                }
            }
        }
    }
}

/// Returns the next command for a record. It and the stack's lease have not changed for `idle`.
pub(crate) fn plan(state: &State, record: &StackRecord, idle: Duration) -> Vec<Change> {
    match (&record.body.removal, &record.body.expiry) {
        (Some(removal), _) => removal::advance(state, record, removal, idle),
        (None, None) => forget(record),
        (None, Some(_)) if !is_current(state, record) => Vec::new(),
        (None, Some(_))
            if activity::require(
                activity::of_records(state, &record.name),
                &record.name,
                Action::Remove,
            )
            .is_err() =>
        {
            Vec::new()
        }
        (None, Some(left)) if expiry::is_due(state, &record.name, left, idle) => {
            tracing::info!(
                stack = record.name,
                "removing an expired stack with its volumes"
            );
            removal::start(state, &record.name, record.id, None)
        }
        (None, Some(left)) => expiry::checkpoint(record, left, idle, clock::now())
            .into_iter()
            .collect(),
    }
}

pub(crate) fn has_node_ahead(state: &State) -> bool {
    state
        .nodes()
        .any(|node| node.description.extensions.is_ahead && !is_down(state, node.id))
}

fn nodes_to_ask(state: &State, stack: &str) -> Vec<NodeId> {
    let removals = in_progress(state, stack).into_iter();
    let pending = removals.flat_map(|(_, removal)| removal.pending.keys().copied());
    pending.filter(|node| !is_down(state, *node)).collect()
}

/// Asks one node to delete the stack's data, and commits its answer.
async fn purge(store: Store, hub: Arc<Hub>, id: RecordId, node: NodeId) {
    // A deposed leader may not know that the name is in use again.
    let Ok(state) = store.read().await else {
        return;
    };
    let Some((record, removal)) = state.get(id).and_then(|own| in_progress(&state, &own.name))
    else {
        return;
    };
    let sweep = removal.sweep;
    let mix = |key: u64, byte: u8| key.wrapping_mul(131).wrapping_add(u64::from(byte));
    let request = PurgeRequest {
        key: id.as_str().bytes().fold(u64::from(sweep), mix),
        ..inventory::request(&state, &record.name, removal.data.clone())
    };

    let ask = async {
        let stream = hub
            .open_stream(node, Open::PurgeStack(Box::new(request)))
            .await?;
        let (_to_agent, mut from_agent) = session::open::<PurgeReport, PurgeReport, _>(stream);
        from_agent.receive().await.ok().flatten()
    };
    let Ok(Some(report)) = timeout(PURGE_TIMEOUT, ask).await else {
        return;
    };

    // A later stack's tasks would be sent to a copy that the description still lists.
    let is_described = |state: &Arc<State>| {
        state.node(&node).is_none_or(|node| {
            let has = &node.description.extensions;
            !report
                .removed
                .iter()
                .any(|name| has.volumes.contains_key(name) || has.replicas.contains_key(name))
        })
    };
    let mut states = store.watch();
    let _ = timeout(REPORT_TIMEOUT, async {
        states.wait_for(is_described).await.is_ok()
    })
    .await;

    let decide = |state: &State| -> Result<Vec<Change>, ControlError> {
        let changes = state
            .get(id)
            .map(|own| removal::answered(state, own, node, sweep, &report));
        Ok(changes.unwrap_or_default())
    };
    if let Err(error) = commit(&store, &decide).await {
        tracing::debug!(%error, stack = record.name, "failed to record the removal of a stack's data");
    }
    if report.error.is_some() {
        sleep(RETRY).await;
    }
}

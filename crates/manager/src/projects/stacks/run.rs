//! The leader's loop that expires and removes stacks, and the requests that users make of it.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use shoal_raft_store::{Change, State, Store};
use shoal_transport::{clock, session};
use shoal_types::{
    NodeId, Timestamp, Version,
    object::{Project, PurgeReport, PurgeRequest, project::Action},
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
        stack_record::{forget, in_progress, is_current, is_down, record, temporary, update},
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

/// A project, and the version of its lease, as they have been since a time.
struct Idle {
    project: Arc<Project>,
    lease: Option<Version>,
    since: Instant,
}

impl Idle {
    fn new(state: &State, project: &Arc<Project>) -> Self {
        Self {
            project: project.clone(),
            lease: deployments::lease_of(state, &project.name).map(|lease| lease.meta.version),
            since: Instant::now(),
        }
    }

    /// Other fields, such as the results of polls, must not restart a countdown.
    fn is_same(&self, other: &Self) -> bool {
        let (own, later) = (&self.project.body, &other.project.body);
        (self.lease, &own.expiry, &own.removal) == (other.lease, &later.expiry, &later.removal)
    }
}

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
                Ok(removal::start(state, stack, None))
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
    let mut seen = BTreeMap::<String, Idle>::new();
    let mut jobs = BTreeMap::<(String, Timestamp, NodeId), AbortOnDropHandle<()>>::new();
    let mut ahead_since = None;

    let has_work = |state: &Arc<State>| temporary(state).next().is_some();
    while states.wait_for(has_work).await.is_ok() {
        sleep(INTERVAL).await;
        let state = store.state();
        seen.retain(|stack, _| record(&state, stack).is_some());
        jobs.retain(|(stack, started_at, node), job| {
            !job.is_finished()
                && removed(&state, stack, *started_at).is_some()
                && !is_down(&state, *node)
        });

        let is_ahead = has_node_ahead(&state);
        ahead_since = is_ahead.then(|| ahead_since.unwrap_or_else(Instant::now));

        for stack in temporary(&state).map(|project| &project.name) {
            let state = store.state();
            let Some(project) = state.project(stack).filter(|own| own.body.is_temporary()) else {
                continue;
            };
            let now = Idle::new(&state, project);
            let idle = seen
                .remove(stack)
                .filter(|last| last.is_same(&now))
                .unwrap_or(now);
            let elapsed = idle.since.elapsed();
            seen.insert(stack.clone(), idle);

            let has_job = project
                .body
                .origin
                .iter()
                .any(|fork| hub.forks.is_running(fork.id));
            let changes = match ahead_since {
                None => match forks::early_end(&state, project, has_job) {
                    Some(cause) => forks::abort_fork(&state, stack, cause),
                    None => plan(&state, project, elapsed),
                },
                Some(since) if since.elapsed() >= AHEAD_LIMIT && is_current(&state, project) => {
                    update(&state, stack, |own| own.epoch = None)
                }
                Some(_) => continue,
            };
            if !changes.is_empty()
                && let Err(error) = store.propose(propose::command(changes)).await
            {
                tracing::debug!(%error, stack, "failed to update a temporary project");
            }

            for (started_at, node) in nodes_to_ask(&store.state(), stack) {
                if jobs.len() < MAX_JOBS {
                    jobs.entry((stack.clone(), started_at, node))
                        .or_insert_with(|| {
                            let job =
                                purge(store.clone(), hub.clone(), stack.clone(), started_at, node);
                            AbortOnDropHandle::new(tokio::spawn(job))
                        });
                }
            }
        }
    }
}

/// Returns the project of `stack` if it still has the removal that has started at this time.
fn removed<'a>(state: &'a State, stack: &str, started_at: Timestamp) -> Option<&'a Project> {
    let is_same = |own: &&Project| {
        own.body
            .removal
            .iter()
            .any(|own| own.started_at == started_at)
    };
    record(state, stack).filter(is_same)
}

/// Returns the next command for a temporary project. Its expiry, removal and lease have not changed for `idle`.
pub(crate) fn plan(state: &State, record: &Project, idle: Duration) -> Vec<Change> {
    match (&record.body.removal, &record.body.expiry) {
        (Some(removal), _) => removal::advance(state, record, removal, idle),
        (None, None) => forget(state, &record.name),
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
            removal::start(state, &record.name, None)
        }
        (None, Some(left)) => expiry::checkpoint(state, &record.name, left, idle, clock::now())
            .into_iter()
            .collect(),
    }
}

pub(crate) fn has_node_ahead(state: &State) -> bool {
    state
        .nodes()
        .any(|node| node.description.extensions.is_ahead && !is_down(state, node.id))
}

fn nodes_to_ask(state: &State, stack: &str) -> Vec<(Timestamp, NodeId)> {
    let Some((_, removal)) = in_progress(state, stack) else {
        return Vec::new();
    };
    let nodes = removal
        .pending
        .keys()
        .filter(|node| !is_down(state, **node));
    nodes.map(|node| (removal.started_at, *node)).collect()
}

/// Asks one node to delete the stack's data, and commits its answer.
async fn purge(store: Store, hub: Arc<Hub>, stack: String, started_at: Timestamp, node: NodeId) {
    // A deposed leader may not know that the name is in use again.
    let Ok(state) = store.read().await else {
        return;
    };
    let Some((record, removal)) =
        removed(&state, &stack, started_at).and_then(|_| in_progress(&state, &stack))
    else {
        return;
    };
    let sweep = removal.sweep;
    let mut key = DefaultHasher::new();
    (&stack, started_at.0, sweep).hash(&mut key);
    let request = PurgeRequest {
        key: key.finish(),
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
        let changes = removed(state, &stack, started_at)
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

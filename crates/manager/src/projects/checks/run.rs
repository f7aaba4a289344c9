//! Asks the nodes what a project does: for a client, and after each change or restart of its tasks.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    future::{BoxFuture, join_all},
    stream::FuturesUnordered,
};
use shoal_raft_store::{ProposeError, State, Store};
use shoal_transport::clock;
use shoal_types::{
    NodeId, TaskId, Timestamp,
    behavior::{LossKind, Probe},
    object::{UpdateState, kind},
    spec::stack_of,
    wire::Open,
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    subject::{self, Request, has_replaced_path},
    verdict::{Answers, Verdict, judge},
    writers,
};
use crate::{
    executor::interval,
    hub::Hub,
    projects::{
        activity,
        deployments::{self, facts},
    },
    propose,
    routing::is_running,
};

/// Longer than a node waits for a page and for its files.
const NODE_TIMEOUT: Duration = Duration::from_secs(18);

/// The first pause between two checks of a project. It doubles up to the second.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// How long after a change a project is watched for ports and files that it opens late.
const SETTLING: Duration = Duration::from_mins(5);

const CONCURRENCY: usize = 8;
const ATTEMPTS: usize = 5;

/// Observes `stack`, and stores the result if the request says so.
pub(crate) fn check<'a>(
    store: &'a Store,
    hub: &'a Hub,
    stack: &'a str,
    request: &'a Request,
) -> BoxFuture<'a, Result<Verdict, ProposeError>> {
    Box::pin(async move {
        let answers = observe(&store.state(), hub, stack, request).await;
        conclude(store, hub, stack, request, &answers).await
    })
}

async fn observe(state: &State, hub: &Hub, stack: &str, request: &Request) -> Answers {
    let mut by_node = BTreeMap::<NodeId, BTreeMap<TaskId, Probe>>::new();
    for subject in subject::all(state, stack, request) {
        if let Some(task) = subject
            .task
            .filter(|_| subject::is_enabled(subject.service))
            && let Some(node) = task.node.filter(|id| state.node(id).is_some())
        {
            by_node
                .entry(node)
                .or_default()
                .insert(task.id, subject.probe(request.pages));
        }
    }

    let mut requests = Vec::new();
    for (node, probes) in by_node {
        requests.push(ask(hub, node, probes));
    }
    join_all(requests)
        .await
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

async fn ask(hub: &Hub, node: NodeId, probes: BTreeMap<TaskId, Probe>) -> Option<Answers> {
    let open = Open::Observe(serde_json::to_string(&probes).ok()?);
    let answer: String = hub.ask(node, open, NODE_TIMEOUT).await?;

    let mut answers: Answers = serde_json::from_str(&answer).ok()?;
    answers.retain(|task, _| probes.contains_key(task));
    Some(answers)
}

async fn conclude(
    store: &Store,
    hub: &Hub,
    stack: &str,
    request: &Request,
    answers: &Answers,
) -> Result<Verdict, ProposeError> {
    let mut attempt = 1;
    loop {
        let state = store.state();
        let verdict = judge(
            &state,
            stack,
            request,
            answers,
            hub.time.now(hub.clock, store),
        );
        if !request.learn || state.fork_of(stack).is_some() || state.is_importing() {
            return Ok(verdict);
        }

        let stored = async {
            if let Some(change) = facts::store(&state, stack, &verdict.facts) {
                store.propose(propose::command(vec![change])).await?;
            }
            let changes = writers::update(&store.state(), stack);
            if !changes.is_empty() {
                store.propose(propose::command(changes)).await?;
            }
            Ok(())
        };
        match stored.await {
            Err(ProposeError::Rejected(_)) if attempt < ATTEMPTS => attempt += 1,
            result => return result.map(|()| verdict),
        }
    }
}

/// When the leader next checks one project by itself.
struct Schedule {
    signature: u64,
    changed_at: Instant,
    due: Option<Instant>,
    pause: Duration,
    request: Request,
}

impl Schedule {
    fn new(signature: u64, is_due: bool) -> Self {
        let (now, request) = (
            Instant::now(),
            Request {
                pages: true,
                learn: true,
                ..Request::default()
            },
        );
        Self {
            signature,
            changed_at: now,
            due: is_due.then_some(now),
            pause: PAUSES.0,
            request,
        }
    }

    fn advance(&mut self, verdict: Option<&Verdict>) {
        let mut is_open = true;
        if let Some(verdict) = verdict {
            let mut pages = verdict
                .services
                .iter()
                .flat_map(|own| own.behavior.pages.values());
            let is_unreachable = verdict.services.iter().any(|own| own.is_unreachable);
            let has_lost_page = verdict
                .findings
                .iter()
                .any(|own| own.loss.kind == LossKind::Page);
            self.request.pages &=
                is_unreachable || has_lost_page || pages.any(|(_, status)| status.is_failure());

            // One failed request is not a problem yet.
            self.request.confirm = verdict
                .findings
                .iter()
                .any(|own| own.loss.kind != LossKind::Task);
            is_open =
                self.request.confirm || is_unreachable || self.changed_at.elapsed() < SETTLING;
        }
        self.due = is_open.then(|| Instant::now() + self.pause);
        self.pause = PAUSES.1.min(2 * self.pause);
    }
}

/// Returns a value that changes with the specs, the running tasks, their host directories and the
/// losses of a project, and when its newest task has started.
fn signature(state: &State, stack: &str) -> (u64, Timestamp) {
    let (mut hasher, mut newest) = (DefaultHasher::new(), Timestamp::EPOCH);
    for service in state
        .services_in_stack(stack)
        .filter(|own| !own.spec.mode.is_job() && !own.spec.is_one_off())
    {
        service.spec_version.0.hash(&mut hasher);
        for task in state
            .tasks_of(service.id)
            .filter(|task| is_running(state, task))
        {
            (task.id, task.status.at.0, has_replaced_path(state, task)).hash(&mut hasher);
            newest = newest.max(task.meta.updated_at);
        }
    }

    // The end of a lease restarts the schedule, whose pauses have grown while it was held.
    (
        is_busy(state, stack),
        facts::of(state, stack).map_or(0, |facts| facts.losses.len()),
    )
        .hash(&mut hasher);
    (hasher.finish(), newest)
}

/// Nothing is learned from a change that may still be undone.
fn is_busy(state: &State, stack: &str) -> bool {
    let mut updates = state
        .services_in_stack(stack)
        .filter_map(|own| own.update.as_ref());
    deployments::is_running(state, stack, clock::now())
        || activity::of_records(state, stack).next().is_some()
        || updates.any(|own| {
            matches!(
                own.state,
                UpdateState::Updating | UpdateState::RollbackStarted
            ) && clock::now().since(own.started_at) < SETTLING
        })
}

fn refresh(schedules: &mut BTreeMap<String, Schedule>, state: &State) {
    let mut earlier = std::mem::take(schedules);
    for stack in state
        .list::<kind::Deployment>()
        .filter_map(|record| stack_of(&record.labels))
    {
        if schedules.contains_key(stack) || state.fork_of(stack).is_some() {
            continue;
        }

        let (signature, started_at) = signature(state, stack);
        let schedule = match earlier.remove(stack) {
            Some(old) if old.signature == signature => old,
            Some(_) => Schedule::new(signature, true),
            // An election is no reason to request the pages of a settled project.
            None => Schedule::new(
                signature,
                facts::of(state, stack).is_none_or(|facts| !facts.losses.is_empty())
                    || clock::now().since(started_at) < SETTLING
                    || state
                        .services_in_stack(stack)
                        .flat_map(|service| state.tasks_of(service.id))
                        .any(|task| has_replaced_path(state, task)),
            ),
        };
        schedules.insert(stack.to_owned(), schedule);
    }
}

async fn check_unless_busy(
    store: &Store,
    hub: &Hub,
    stack: &str,
    request: &Request,
) -> Option<Verdict> {
    let state = Some(store.state()).filter(|state| !is_busy(state, stack))?;
    let answers = observe(&state, hub, stack, request).await;
    if signature(&store.state(), stack) != signature(&state, stack) {
        return None;
    }

    let verdict = conclude(store, hub, stack, request, &answers).await;
    verdict
        .inspect_err(|error| tracing::debug!(%error, stack, "failed to store what a project does"))
        .ok()
}

/// Runs for one term of leadership, until it is dropped.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    let (mut states, mut schedules, mut running) = (
        store.watch(),
        BTreeMap::<String, Schedule>::new(),
        FuturesUnordered::new(),
    );
    let mut debounce = Some(Box::pin(sleep(PAUSES.0)));

    loop {
        for (stack, schedule) in &mut schedules {
            if running.len() < CONCURRENCY
                && schedule.due.take_if(|at| *at <= Instant::now()).is_some()
            {
                let (stack, request, changed_at) =
                    (stack.clone(), schedule.request.clone(), schedule.changed_at);
                running.push(async move {
                    (
                        check_unless_busy(store, hub, &stack, &request).await,
                        stack,
                        changed_at,
                    )
                });
            }
        }
        let due = schedules
            .values()
            .filter_map(|own| own.due)
            .min()
            .filter(|_| running.len() < CONCURRENCY);

        // All arms are cancel-safe.
        tokio::select! {
            changed = states.changed(), if debounce.is_none() => {
                if changed.is_err() {
                    return;
                }
                debounce = Some(Box::pin(sleep(interval(PAUSES.0 / 2, &store.state()))));
            }
            Some(()) = futures_util::future::OptionFuture::from(debounce.as_mut()) => {
                debounce = None;
                states.mark_unchanged();
                refresh(&mut schedules, &store.state());
            }
            Some((verdict, stack, changed_at)) = running.next() => {
                if let Some(own) = schedules.get_mut(&stack).filter(|own| own.changed_at == changed_at) {
                    own.advance(verdict.as_ref());
                }
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
    }
}

/// Returns the number of projects that a new leader watches.
pub(crate) fn count_watched(state: &State) -> usize {
    let mut schedules = BTreeMap::new();
    refresh(&mut schedules, state);
    schedules.len()
}

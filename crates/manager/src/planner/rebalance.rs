//! Starts the moves that spread replicas again, or take them off a sick node.
//!
//! The cluster moves one task at a time, and [`relief`] completes each move. Delays without a
//! timer end with the leader's periodic pass.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use rand::Rng;
use shoal_raft_store::{Change, State};
use shoal_types::{
    Desired, NodeId, ServiceId, TaskId, TaskState, Timestamp, Version,
    object::{Node, NodeState, Service, Task},
};

use super::{
    Planner, new_task,
    stability::{Condition, Stability},
};
use crate::{
    draft::Draft,
    orchestrate::relief,
    schedule::{NodeIndex, Placer, Spread, is_healthy},
};

/// The delay after a failed move doubles from the first value to the second. It keeps the failures
/// too far apart to count as a crash loop.
const RETRY: (Duration, Duration) = (Duration::from_mins(5), Duration::from_hours(6));

#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    pub(super) nodes: Stability,
    /// The services that may need a move, or have one.
    queue: BTreeSet<ServiceId>,
    /// The moves of each service since its last successful one.
    attempts: BTreeMap<ServiceId, Attempts>,
    /// The time at which all services must be examined.
    pub(super) wake_at: Option<Timestamp>,
}

#[derive(Debug)]
struct Attempts {
    spec_version: Version,
    /// The task that the last attempt was to move.
    original: TaskId,
    /// The number of attempts for each target.
    targets: BTreeMap<NodeId, u32>,
    /// The last time at which the move was seen in progress.
    seen_at: Timestamp,
}

struct Move<'a> {
    service: &'a Service,
    task: &'a Arc<Task>,
    to: NodeId,
    is_evacuation: bool,
}

impl Planner {
    /// Starts a move if one is due. `draft` must be empty, because its state omits new tasks.
    pub(super) fn rebalance(&mut self, draft: &mut Draft, rng: &mut impl Rng) {
        let state = draft.state.clone();
        let Some(next) = self.rebalancer.next(&state, &self.index, draft.now) else {
            return;
        };

        let mut task = new_task(draft, next.service, next.task.slot.clone(), rng);
        task.extensions.relieves = Some(next.task.id);
        self.try_to_allocate(draft, &mut task);
        if task.status.state != TaskState::Pending
            || Placer::place_on(&mut self.index, &mut task, next.to).is_err()
        {
            return;
        }

        let reason = if next.is_evacuation {
            "replaces a task on a sick node"
        } else {
            "spreads the service's replicas"
        };
        tracing::info!(task = next.task.name(), node.id = %next.to, reason, "moving a task");
        (task.status.state, task.status.message) = (TaskState::Assigned, reason.into());
        let id = task.id;
        if !self.push(draft, Change::CreateTask(task)) {
            self.index.remove_task(id);
        }
    }
}

impl Rebalancer {
    pub(super) fn examine(&mut self, service: &Service) {
        if service.spec.extensions.compose {
            self.queue.insert(service.id);
        }
    }

    pub(super) fn examine_all(&mut self, state: &State) {
        for service in state.services() {
            self.examine(service);
        }
    }

    /// Chooses the next move, and records it as an attempt.
    fn next<'a>(
        &mut self,
        state: &'a State,
        index: &NodeIndex,
        now: Timestamp,
    ) -> Option<Move<'a>> {
        if self.wake_at.take_if(|at| *at <= now).is_some() {
            self.examine_all(state);
        }
        self.attempts.retain(|id, last| {
            state
                .service(id)
                .is_some_and(|service| service.spec_version == last.spec_version)
                && state
                    .task(&last.original)
                    .is_some_and(|task| task.desired.wants_run())
        });
        if self.queue.is_empty() {
            return None;
        }
        self.wake_at = self.nodes.next_change(now);

        let mut tasks = self.queue.iter().flat_map(|id| state.tasks_of(*id));
        if let Some(task) =
            tasks.find(|task| task.desired.wants_run() && relief::original(state, task).is_some())
        {
            self.attempts
                .entry(task.service)
                .and_modify(|last| last.seen_at = now);
            return None;
        }

        let services = self.queue.iter().filter_map(|id| state.service(id));
        let moves: Vec<Move<'a>> = services
            .filter_map(|service| self.choose(state, index, service, now))
            .collect();
        self.queue = moves.iter().map(|next| next.service.id).collect();
        let next = moves.into_iter().min_by_key(|next| !next.is_evacuation)?;

        let earlier = self.attempts.remove(&next.service.id);
        let mut targets = earlier.map(|last| last.targets).unwrap_or_default();
        *targets.entry(next.to).or_default() += 1;
        let attempts = Attempts {
            spec_version: next.service.spec_version,
            original: next.task.id,
            targets,
            seen_at: now,
        };
        self.attempts.insert(next.service.id, attempts);
        Some(next)
    }

    /// Returns the best move of one service.
    fn choose<'a>(
        &self,
        state: &'a State,
        index: &NodeIndex,
        service: &'a Service,
        now: Timestamp,
    ) -> Option<Move<'a>> {
        let attempts = self.attempts.get(&service.id);
        if attempts.is_some_and(|last| now < last.retry_at()) {
            return None;
        }

        // Most services have nothing to improve, which shows without reading all nodes.
        let is_fine = |id| {
            index.count_of(service.id, id) == 1
                && state.node(&id).is_some_and(|node| !node.is_sick())
        };
        if service.spec.task.placement.spread.is_empty() && index.nodes_of(service.id).all(is_fine)
        {
            return None;
        }

        let replicas =
            settled_replicas(state, service).filter(|_| relief::is_movable(state, service))?;
        let spread = Spread::new(index, service, replicas.first()?);
        let mut targets = spread.targets();
        targets.retain(|node| self.is_reliable(state, service, node, now));
        targets.sort_by_key(|node| attempts.and_then(|last| last.targets.get(&node.id)));

        let hosts = replicas
            .iter()
            .filter_map(|task| state.node(task.node.as_ref()?));
        let sick = hosts.filter(|node| self.nodes.lasting(node.id, Condition::Sick, now).is_some());
        let mut sources: Vec<&Node> = sick.map(Arc::as_ref).collect();
        if replicas
            .iter()
            .all(|task| task.status.state == TaskState::Running)
        {
            sources.extend(spread.sources());
        }

        sources.into_iter().find_map(|from| {
            let is_evacuation = from.is_sick();
            let to = targets.iter().find(|to| {
                let silent = &to.description.extensions.silent_peers;
                is_evacuation
                    || (spread.improves(from, to)
                        && from
                            .description
                            .data_addr
                            .is_none_or(|addr| !silent.contains(&addr)))
            })?;
            let task = replicas.iter().copied().rfind(|task| {
                task.node == Some(from.id)
                    && task.desired == Desired::Running
                    && relief::may_move(state, service, task, now)
            })?;
            Some(Move {
                service,
                task,
                to: to.id,
                is_evacuation,
            })
        })
    }

    /// Returns whether a task of `service` is likely to keep working on `node`.
    fn is_reliable(&self, state: &State, service: &Service, node: &Node, now: Timestamp) -> bool {
        let Some(healthy_since) = self.nodes.lasting(node.id, Condition::Healthy, now) else {
            return false;
        };

        // The scheduler has left a node on which the tasks keep crashing. A task that a reboot has
        // ended has no container.
        let crashes = state.tasks_on(node.id).filter(|task| {
            task.service == service.id
                && task.spec_version == service.spec_version
                && task.status.state == TaskState::Failed
                && task.status.container.is_some()
                && task.meta.created_at >= healthy_since
                && now.since(task.meta.updated_at) < RETRY.1
        });
        crashes.count() < 2 && node.description.extensions.host_faults.is_empty()
    }
}

impl Attempts {
    fn retry_at(&self) -> Timestamp {
        let count: u32 = self.targets.values().sum();
        self.seen_at
            .after(shoal_backoff::delay(RETRY.0, RETRY.1, count - 1))
    }
}

/// Returns the service's placed tasks by slot, unless one is being replaced or is still stopping.
fn settled_replicas<'a>(state: &'a State, service: &Service) -> Option<Vec<&'a Arc<Task>>> {
    let (mut replicas, mut stopping) = (BTreeMap::new(), BTreeSet::new());
    for task in state.tasks_of(service.id) {
        let node = task.node.and_then(|id| state.node(&id));
        if task.desired.wants_run() {
            if replicas.insert(&task.slot, task).is_some() {
                return None;
            }
        } else if let Some(node) = node
            .filter(|node| node.status.state != NodeState::Down && !task.status.state.is_terminal())
        {
            if is_healthy(node) {
                return None;
            }
            // A sick node may never report the end, so only this slot waits for it.
            stopping.insert(&task.slot);
        }
    }

    replicas.retain(|slot, task| {
        task.node.is_some() && !task.status.state.is_terminal() && !stopping.contains(slot)
    });
    Some(replicas.into_values().collect())
}

/// Logs the error of a task that is about to be deleted, if it has failed to relieve another.
pub(super) fn log_failure(state: &State, id: TaskId) {
    if let Some(task) = state.task(&id).filter(|task| task.status.has_failed())
        && let Some(original) = relief::original(state, task)
    {
        tracing::warn!(
            task = original.name(),
            error = task.status.err,
            "failed to move a task; it stays on its node"
        );
    }
}

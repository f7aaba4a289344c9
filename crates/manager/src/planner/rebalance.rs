//! Starts the moves that spread replicas again, balance the nodes, or take them off a sick node.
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
    object::{Node, Service, Task},
};

use super::{
    Planner, new_task,
    stability::{Condition, Stability},
};
use crate::{
    balance,
    draft::Draft,
    orchestrate::relief,
    schedule::{NodeIndex, Placer, Spread},
};

/// The delay after a failed move doubles from the first value to the second. It keeps the failures
/// too far apart to count as a crash loop.
const RETRY: (Duration, Duration) = (Duration::from_mins(5), Duration::from_hours(6));

/// How long the nodes must be unevenly loaded. An update adds a task for a shorter time.
const UNEVEN_FOR: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Rebalancer {
    uneven_since: Option<Timestamp>,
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
    cause: Cause,
    overlaps: bool,
}

/// The reason for a move, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    SickNode,
    Replicas,
    Balance,
}

impl Planner {
    /// Starts a move if one is due. `draft` must be empty, because its state omits new tasks.
    pub(super) fn rebalance(&mut self, draft: &mut Draft, rng: &mut impl Rng) {
        let state = draft.state.clone();
        if let Some(next) = self.rebalancer.next(&state, &self.index, draft.now) {
            self.start_move(draft, &next, rng);
        }
    }

    /// Returns the changes that start a move which a user has requested, or why it is impossible.
    pub(crate) fn requested_move(
        state: &State,
        (task, to): (TaskId, NodeId),
        now: Timestamp,
        rng: &mut impl Rng,
    ) -> Result<Vec<Change>, &'static str> {
        let service = state
            .task(&task)
            .and_then(|task| state.service(&task.service))
            .ok_or("it no longer exists")?;
        if state.tasks_of(service.id).any(|new| {
            new.extensions.relieves == Some(task) && new.node == Some(to) && new.desired.wants_run()
        }) {
            return Ok(Vec::new());
        }

        let overlaps = balance::tasks::mobility(state, service)
            .ok_or("it is not a stateless task of a project")?
            .overlaps;
        let task = balance::tasks::candidates(state, service, now)
            .into_iter()
            .find(|own| own.id == task && own.node != Some(to));
        let task = task.ok_or("its service is not running steadily on another node")?;

        let mut draft = Draft::new(state.clone(), now);
        Self::new(state).start_move(
            &mut draft,
            &Move {
                service,
                task,
                to,
                cause: Cause::Balance,
                overlaps,
            },
            rng,
        );
        Some(draft.into_changes())
            .filter(|changes| !changes.is_empty())
            .ok_or("the node cannot run it")
    }

    fn start_move(&mut self, draft: &mut Draft, next: &Move<'_>, rng: &mut impl Rng) {
        let mut task = new_task(draft, next.service, next.task.slot.clone(), rng);
        task.extensions.relieves = Some(next.task.id);
        if !next.overlaps {
            task.desired = Desired::Ready;
        }
        self.try_to_allocate(draft, &mut task);
        if task.status.state != TaskState::Pending
            || Placer::place_on(&mut self.index, &mut task, next.to).is_err()
        {
            return;
        }

        let reason = match next.cause {
            Cause::SickNode => "replaces a task on a sick node",
            Cause::Replicas => "spreads the service's replicas",
            Cause::Balance => "balances the nodes",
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
        let next = moves.into_iter().min_by_key(|next| next.cause);
        let next = next.or_else(|| self.balance(state, index, now))?;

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

    /// Returns a move from a node that has more than its share of the stateless tasks.
    fn balance<'a>(
        &mut self,
        state: &'a State,
        index: &NodeIndex,
        now: Timestamp,
    ) -> Option<Move<'a>> {
        if !balance::tasks::is_uneven(index) || balance::tasks::pause(state, now).is_some() {
            self.uneven_since = None;
            return None;
        }

        let lasting_at = self.uneven_since.get_or_insert(now).after(UNEVEN_FOR);
        let due = state
            .tasks()
            .filter_map(|task| relief::unproven_until(task))
            .fold(lasting_at, Ord::max);
        if now < due {
            self.wake_at = Some(self.wake_at.map_or(due, |at| at.min(due)));
            return None;
        }

        state.services().find_map(|service| {
            let is_delayed = self
                .attempts
                .get(&service.id)
                .is_some_and(|last| now < last.retry_at());
            let mobility = balance::tasks::mobility(state, service)
                .filter(|own| own.is_automatic && !is_delayed)?;

            let is_stable = |node: &Node| {
                self.nodes
                    .lasting(node.id, Condition::Healthy, now)
                    .is_some()
            };
            balance::tasks::candidates(state, service, now)
                .into_iter()
                .find_map(|task| {
                    Some(Move {
                        service,
                        task,
                        to: balance::tasks::target(state, index, (service, task), now, is_stable)?,
                        cause: Cause::Balance,
                        overlaps: mobility.overlaps,
                    })
                })
        })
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

        let replicas = relief::settled_replicas(state, service).filter(|_| {
            relief::is_movable(state, service) && !balance::tasks::has_local_data(state, service)
        })?;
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
                is_evacuation || (spread.improves(from, to) && balance::tasks::reaches(to, from))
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
                cause: if is_evacuation {
                    Cause::SickNode
                } else {
                    Cause::Replicas
                },
                overlaps: true,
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
        let crashes = state.tasks_of(service.id).filter(|task| {
            task.node == Some(node.id)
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

//! Decides which tasks may move while they work, and completes or cancels such a move.
//!
//! The planner starts a move by adding a task that relieves the original. The original stops only
//! when that task has proven to work. Otherwise that task is deleted, and counts as no restart.
//! A task that must not run twice is only prepared, and starts when the original has stopped.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId, TaskState, Timestamp, host_path,
    object::{NodeState, Service, Task, UpdateState},
    spec::{MountKind, PublishMode, RestartCondition, ServiceSpec, stack_of},
};

use super::{
    dirty::is_outdated,
    plan::ServicePlan,
    slot::SlotTasks,
    view::{ServiceView, starts_first},
};
use crate::{
    projects::deployments,
    schedule::{is_failed_move, is_healthy},
    volumes::{anonymous, groups::membership},
};

/// The bounds of the update's `monitor`, for which the new task runs before the original stops.
const PROOF: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));
/// How long the new task may take to start.
const START_TIMEOUT: Duration = Duration::from_mins(10);
/// A Compose task without `restart` that has run this long is not a one-shot command.
const LONG_RUNNING: Duration = Duration::from_mins(1);

/// Returns whether the service belongs to a project, and its spec ties no replica to its node.
pub(crate) fn should_spread(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    let has_data = spec
        .task
        .container
        .mounts
        .iter()
        .any(|mount| match &mount.kind {
            MountKind::Bind(bind) => {
                !mount.read_only || bind.is_api_socket() || host_path::is_data(&bind.source)
            }
            MountKind::Volume { name, .. } => !name.is_empty(),
            MountKind::PluginVolume { .. } => true,
            MountKind::Tmpfs(_) | MountKind::Image { .. } => false,
        });

    spec.extensions.compose
        && service.replicas().is_some()
        && spec
            .labels
            .get(ServiceSpec::REBALANCE_LABEL)
            .is_none_or(|value| value != "false")
        && spec.task.restart.condition != RestartCondition::None
        && spec.task.has_addresses()
        && spec
            .endpoint
            .ports
            .iter()
            .all(|port| port.mode != PublishMode::Host)
        && !has_data
        && membership(state, service).is_none()
}

/// Returns whether a new task on another node can do the work of a running one, and beside it.
pub(crate) fn is_movable(state: &State, service: &Service) -> bool {
    should_spread(state, service)
        && starts_first(state, service, service.spec.update.order)
        && !anonymous::are_inherited(state, service)
}

/// Returns whether the service's tasks count in the balance of the cluster.
pub(crate) fn is_stateless(state: &State, service: &Service) -> bool {
    should_spread(state, service)
        && !anonymous::are_inherited(state, service)
        && state.fork_in(&service.spec.labels).is_none()
}

/// Returns until when the move that created `task` delays the next one, unless it has ended.
pub(crate) fn unproven_until(task: &Task) -> Option<Timestamp> {
    task.extensions
        .relieves
        .filter(|_| task.desired.wants_run())?;
    let limit = task.meta.created_at.after(START_TIMEOUT);
    Some(match task.status.state {
        TaskState::Running => limit.min(task.meta.updated_at.after(PROOF.0)),
        _ => limit,
    })
}

/// Returns whether `task` of a [movable](is_movable) service may move at `now`.
pub(crate) fn may_move(state: &State, service: &Service, task: &Task, now: Timestamp) -> bool {
    let spec = &service.spec;
    let is_updated = service.update.as_ref().is_none_or(|update| {
        matches!(
            update.state,
            UpdateState::Completed | UpdateState::RollbackCompleted
        )
    });
    let is_deploying =
        stack_of(&spec.labels).is_some_and(|stack| deployments::is_running(state, stack, now));

    // A move would run a one-shot command twice.
    let is_long_running = spec.task.restart.condition == RestartCondition::Any
        || !spec.extensions.routes.is_empty()
        || !spec.endpoint.ports.is_empty()
        || (task.may_be_one_shot()
            && task.status.state == TaskState::Running
            && now.since(task.meta.updated_at) >= LONG_RUNNING);

    // A node that misses the change would keep sending requests to the stopped task.
    let mut others = state.nodes().filter(|node| Some(node.id) != task.node);
    is_updated
        && !is_deploying
        && is_long_running
        && !is_outdated(state, service, task)
        && others.all(|node| {
            node.status.state == NodeState::Down
                || (node.status.state == NodeState::Ready && !node.is_lagging())
        })
}

/// Returns the task that `task` is about to relieve, or has failed to relieve.
pub(crate) fn original<'a>(state: &'a State, task: &Task) -> Option<&'a Arc<Task>> {
    let original = state.task(task.extensions.relieves.as_ref()?)?;
    original.desired.wants_run().then_some(original)
}

/// Advances the slot's move. Returns whether it has one, in which case nothing else may be planned
/// for the slot. If the original ends first, the new task is its ordinary successor.
pub(super) fn advance(
    view: &ServiceView<'_>,
    slot: &SlotTasks<'_>,
    plan: &mut ServicePlan,
) -> bool {
    let mut is_moving = false;
    for task in slot.tasks {
        let Some(original) = original(view.state, task) else {
            continue;
        };
        if task.status.state.is_terminal() {
            plan.retire(task, Desired::Remove);
            is_moving = true;
        } else if task.desired.wants_run() && !view.is_over(original) {
            judge(view, original, task, plan);
            is_moving = true;
        }
    }
    is_moving
}

/// Stops one of the two tasks, or waits for more evidence.
fn judge(view: &ServiceView<'_>, original: &Task, task: &Task, plan: &mut ServicePlan) {
    let (state, service) = (view.state, view.service);
    let is_promising = view.node_of(task).is_some_and(|node| is_healthy(node))
        && !is_outdated(state, service, task)
        && if task.desired == Desired::Ready {
            // A sick node may be unable to stop the original.
            is_stateless(state, service)
                && view.node_of(original).is_some_and(|node| is_healthy(node))
        } else {
            is_movable(state, service)
        }
        && may_move(state, service, original, view.now);
    if !is_promising {
        plan.retire(task, Desired::Shutdown);
        return;
    }

    if task.desired == Desired::Ready && task.status.state == TaskState::Ready {
        plan.retire(original, Desired::Shutdown);
        return;
    }

    let (loser, since, wait) =
        if task.status.state == TaskState::Running && task.status.err.is_empty() {
            (
                original,
                task.meta.updated_at,
                service.spec.update.monitor.clamp(PROOF.0, PROOF.1),
            )
        } else {
            (task, task.meta.created_at, START_TIMEOUT)
        };
    let deadline = since.max(view.clock_stable_since).after(wait);
    if view.now < deadline {
        plan.wake(deadline);
    } else {
        plan.retire(loser, Desired::Shutdown);
    }
}

/// Returns the service's placed tasks by slot, unless one is being replaced or is still stopping.
pub(crate) fn settled_replicas<'a>(
    state: &'a State,
    service: &Service,
) -> Option<Vec<&'a Arc<Task>>> {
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

/// Returns the node on which the slot of the new `task` worked, if its move has just failed.
pub(crate) fn origin_of_failed_move(state: &State, task: &Task) -> Option<NodeId> {
    let earlier = state
        .tasks_in_slot(task.service, &task.slot)
        .filter(|other| other.id != task.id);
    let failed = earlier
        .max_by_key(|other| other.meta.created_at)
        .filter(|last| is_failed_move(last))?;
    let origin = state.task(&failed.extensions.relieves?)?.node?;
    is_healthy(state.node(&origin)?).then_some(origin)
}

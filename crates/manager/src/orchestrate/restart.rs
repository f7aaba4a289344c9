//! The restart policy: whether an ended task is replaced, and when its replacement may start.

use std::{sync::Arc, time::Duration};

use shoal_types::{
    Desired, TaskState, Timestamp,
    object::{NodeState, Task},
    spec::{Availability, ServiceMode, UpdateOrder},
};

use super::{
    dirty::is_dirty,
    outage::may_return,
    plan::{Action, ServicePlan},
    slot::{SlotTasks, should_restart},
    view::{ServiceView, ran, starts_first, update_order},
};
use crate::volumes::nodes::is_usable;

/// How long a successor waits for its predecessor to stop, in addition to the predecessor's grace
/// period (SwarmKit `defaultOldTaskTimeout`).
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

/// A task that ran this long resets the restart delay.
const BACKOFF_RESET: Duration = Duration::from_mins(1);

/// Replaces ended tasks, starts waiting tasks and stops superseded ones. Returns whether a
/// replacement was created, in which case nothing else may be planned for the slot.
pub(super) fn restart_ended(
    view: &ServiceView<'_>,
    slot: &SlotTasks<'_>,
    plan: &mut ServicePlan,
) -> bool {
    let (over, live): (Vec<_>, Vec<_>) = slot.wanted().partition(|task| view.is_over(task));
    // The delay also applies if an old task still runs beside a failed start-first successor.
    if let Some(newest) = over.last()
        && live.iter().all(|task| is_dirty(view, task))
        && is_waiting(view, newest, plan)
    {
        return true;
    }
    let replacement = replacement(view, slot, &over, &live);
    let replaced = replacement.is_some();
    // A task that is leaving its node keeps running until its successor runs, if it gets one. If
    // there are several, only the newest does.
    let succeeded = live.iter().any(|t| t.status.state == TaskState::Running);
    let awaited = (replaced || !live.is_empty()) && !succeeded;
    let mut leaving = over.iter().rev().filter(|task| is_leaving(view, task));
    let serves = leaving.next().filter(|_| awaited).map(|task| task.id);
    let is_vacant = serves.is_none()
        && live
            .iter()
            .all(|task| task.node.is_none() && task.desired == Desired::Ready);
    let lost = over
        .last()
        .filter(|task| is_vacant && may_return(view, task));
    let kept = serves.or_else(|| lost.map(|task| task.id));
    for task in over.iter().filter(|task| Some(task.id) != kept) {
        plan.retire(task, Desired::Shutdown);
    }
    plan.actions.extend(replacement);
    if !replaced {
        hand_over(view, &live, plan);
    }
    for task in live {
        if replaced && task.desired == Desired::Ready {
            // This successor is outdated, and would start together with the replacement.
            plan.retire(task, Desired::Shutdown);
        } else if lost.is_none() {
            promote(view, slot, task, plan);
        }
    }
    replaced
}

/// Returns whether a task that ended before its start time keeps its slot until then. This way, a
/// task that cannot be prepared is retried once per restart delay, not as fast as it fails.
pub(super) fn is_waiting(view: &ServiceView<'_>, task: &Task, plan: &mut ServicePlan) -> bool {
    let is_waiting =
        task.status.state.is_terminal() && view.now < task.not_before && !is_dirty(view, task);
    if is_waiting {
        plan.wake(task.not_before);
    }
    is_waiting
}

/// Returns the successor of the newest ended task, if the slot needs one.
fn replacement(
    view: &ServiceView<'_>,
    slot: &SlotTasks<'_>,
    over: &[&Arc<Task>],
    live: &[&Arc<Task>],
) -> Option<Action> {
    let newest = over.last()?;
    // An old task that still runs beside a failed start-first successor does not fill the slot.
    let superseded = live.iter().any(|task| !is_dirty(view, task));
    // A task that is leaving its node already has a successor. If that is outdated, the updater replaces it.
    let outdated = !live.is_empty() && (is_dirty(view, newest) || is_leaving(view, newest));
    // A task that is stopped only to move its volume has not failed, so the restart policy does not apply.
    let is_moved = (view.is_evicted(newest) || view.is_away_from_group(newest))
        && view.node_of(newest).is_some_and(|node| is_usable(node));
    // Nor has a task that its node stopped because the owner of its network exited.
    let has_lost_network = newest.status.state == TaskState::Shutdown
        && newest.spec.extensions.options.network_owner().is_some();
    // Compose has no drains, so `restart: "no"` does not ask for a service to end with one.
    let is_drained = view.service.spec.extensions.compose
        && view.service.replicas().is_some()
        && !newest.status.state.is_terminal()
        && view.node_of(newest).is_some_and(|node| {
            node.spec.availability == Availability::Drain && node.status.state != NodeState::Down
        });
    if superseded
        || outdated
        || !(is_moved || is_drained || has_lost_network || should_restart(view, newest, slot))
    {
        return None;
    }
    let alone = over.len() == 1 && slot.stopping(view).next().is_none();
    let starts_beside = alone && is_leaving(view, newest);
    Some(Action::Create {
        slot: slot.at.clone(),
        desired: if starts_beside {
            Desired::Running
        } else {
            Desired::Ready
        },
        not_before: successor_start(view, newest),
    })
}

/// Returns when the successor of `task` may start. The restart delay throttles repeated failures,
/// so it does not apply to a task whose node was lost or removed. (SwarmKit applies it for lost
/// nodes, but not for drained ones.) Nor does it apply if `task` had another spec: the current
/// spec's first task is not a restart.
pub(super) fn successor_start(view: &ServiceView<'_>, task: &Task) -> Timestamp {
    if is_dirty(view, task) {
        return Timestamp::EPOCH;
    }
    let is_drained = view
        .node_of(task)
        .is_some_and(|node| node.spec.availability == Availability::Drain);
    let was_lost = view.has_lost_its_node(task) && task.status.state == TaskState::Running;
    // A task that ran until a reboot has no container. Other services keep Swarm's delay.
    let was_rebooted = task.extensions.compose
        && task.status.state == TaskState::Failed
        && task.status.container.is_none()
        && view.ran.get(&task.id).is_some_and(|ran| !ran.is_zero());
    let delay = if is_drained || was_lost || was_rebooted {
        Duration::ZERO
    } else {
        restart_delay(view, task)
    };
    // A non-zero start time marks a task as a successor.
    Timestamp(view.now.after(delay).0.max(1))
}

/// Returns the delay after `task` has ended. With a maximum delay, an early failure doubles the delay that `task` itself
/// waited for.
fn restart_delay(view: &ServiceView<'_>, task: &Task) -> Duration {
    let delay = task.spec.restart.delay;
    let has_failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    match view.service.spec.extensions.restart_max_delay {
        Some(max) if has_failed && !delay.is_zero() && ran(view, task) < BACKOFF_RESET => {
            let waited = task.not_before.since(task.meta.created_at);
            shoal_backoff::doubled(waited, max).max(delay)
        }
        _constant => delay,
    }
}

/// The task must leave its node, and the service lets a successor start before it stops. An
/// evicted task cannot wait for that, because its successor waits for the volume.
pub(super) fn is_leaving(view: &ServiceView<'_>, task: &Task) -> bool {
    let spec = &view.service.spec;
    matches!(spec.mode, ServiceMode::Replicated { .. })
        && starts_first(view.state, view.service, leaving_order(view, task))
        && task.desired == Desired::Running
        && task.status.state == TaskState::Running
        && view.node_of(task).is_some_and(|node| {
            let is_drained = node.spec.availability == Availability::Drain;
            (is_drained || view.is_away_from_group(task)) && node.status.state != NodeState::Down
        })
        && !view.is_evicted(task)
}

/// A retirement loses no request of a stateless service. Only `shoal deploy` starts first by
/// default, so a single replica of a project that stops first does so on purpose.
fn leaving_order(view: &ServiceView<'_>, task: &Task) -> UpdateOrder {
    let spec = &view.service.spec;
    let is_server = !spec.endpoint.ports.is_empty() || !spec.extensions.routes.is_empty();
    let may_overlap = (view.service.replicas() > Some(1)
        || (is_server && !spec.extensions.compose))
        && spec
            .task
            .container
            .mounts
            .iter()
            .all(|mount| mount.read_only);
    let retirement = task
        .node
        .and_then(|node| crate::retirement::record::find(view.state, node));

    if may_overlap && retirement.is_some() {
        UpdateOrder::StartFirst
    } else {
        spec.update.order
    }
}

/// Stops the slot's other tasks once an up-to-date task is running or, in a stop-first update, is ready to start.
fn hand_over(view: &ServiceView<'_>, live: &[&Arc<Task>], plan: &mut ServicePlan) {
    let current = live
        .iter()
        .filter(|task| !is_dirty(view, task))
        .max_by_key(|task| (task.status.state, std::cmp::Reverse(task.id)));
    let Some(current) = current else { return };
    for task in live.iter().filter(|task| task.id != current.id) {
        let duplicate = !is_dirty(view, task);
        if task.node.is_none()
            && current.status.state == TaskState::Running
            && task.desired == Desired::Ready
            && task.not_before != Timestamp::EPOCH
        {
            // The task that it was to replace has returned, so it must not count as a restart.
            plan.retire(task, Desired::Remove);
        } else if duplicate || takes_over(view, current) {
            plan.retire(task, Desired::Shutdown);
        }
    }
}

/// Returns whether the predecessors of `successor` should stop now.
fn takes_over(view: &ServiceView<'_>, successor: &Task) -> bool {
    let waits_for_stop = successor.desired == Desired::Ready
        && update_order(view.state, view.service) == UpdateOrder::StopFirst
        && view.now >= successor.not_before;
    match successor.status.state {
        TaskState::Running => true,
        // A successor on a silent node could not be started.
        TaskState::Ready => {
            let node = view.node_of(successor);
            waits_for_stop && node.is_some_and(|node| node.status.state == NodeState::Ready)
        }
        // A network has no free address, so the successor needs its predecessor's.
        TaskState::New => {
            waits_for_stop && !successor.status.err.is_empty() && view.service.err.is_empty()
        }
        _other => false,
    }
}

/// Starts a prepared task once its delay is over and its predecessors have ended.
pub(super) fn promote(
    view: &ServiceView<'_>,
    slot: &SlotTasks<'_>,
    task: &Task,
    plan: &mut ServicePlan,
) {
    if task.desired != Desired::Ready {
        return;
    }
    if view.now < task.not_before {
        plan.wake(task.not_before);
        return;
    }
    // A task that has lost its node keeps running until it is told to stop, which this same plan may do.
    let has_predecessor = slot.wanted().any(|other| {
        other.desired == Desired::Running && !(view.is_over(other) && view.has_stopped(other))
    });
    if has_predecessor && update_order(view.state, view.service) == UpdateOrder::StopFirst {
        return;
    }
    let mut others = slot.tasks.iter();
    if others.any(|other| view.is_fenced_by(task, other)) {
        return;
    }
    let asked = task.not_before.max(task.meta.created_at);
    // A clock that was set forward must not shorten the wait.
    let waiting_since = asked.max(view.clock_stable_since);
    let deadline = slot
        .stopping(view)
        .filter(|other| other.id != task.id)
        .map(|other| {
            // A predecessor may have been told to stop long after its successor was created.
            let since = waiting_since.max(other.meta.updated_at);
            let drain = other
                .extensions
                .routes
                .iter()
                .map(|route| route.drain)
                .max();
            let since = since.after(drain.unwrap_or_default());
            since.after(other.spec.container.stop_grace.saturating_add(STOP_TIMEOUT))
        })
        .max();
    match deadline {
        Some(deadline) if view.now < deadline => plan.wake(deadline),
        _ => {
            let is_job = view.service.spec.mode.is_job();
            let desired = if is_job {
                Desired::Complete
            } else {
                Desired::Running
            };
            let task = task.id;
            plan.push(Action::SetDesired { task, desired });
        }
    }
}

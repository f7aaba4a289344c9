//! Replaces a task that keeps running, but has not been ready for minutes.
//!
//! A restart does not cure a cause that all tasks share, such as a database that is down. A service
//! therefore loses one task at a time, and the next only after the successor has run for a while.

use std::time::Duration;

use shoal_types::{Desired, TaskState, Timestamp, Unready, object::Task};

use super::{
    dirty::is_dirty,
    plan::{Action, ServicePlan},
    restart::successor_start,
    slot::{SlotTasks, should_restart},
    view::ServiceView,
};
use crate::{
    routing::{RunningTasks, maintenance_of, silent_tasks},
    schedule::takes_new_tasks,
};

/// How long a task may be unready, unless a route allows a request to take longer.
const UNREADY_TIMEOUT: Duration = Duration::from_mins(5);
/// The delay before deciding again. Not every obstacle ends with a change of the service.
const RETRY: Duration = Duration::from_mins(1);

pub(super) fn decide(view: &ServiceView<'_>, slots: &[SlotTasks<'_>], plan: &mut ServicePlan) {
    if view
        .tasks
        .iter()
        .all(|task| task.status.unready().is_none())
    {
        return;
    }
    plan.wake(view.now.after(RETRY));

    let routes = view.service.spec.extensions.routes.iter();
    let timeout = routes
        .filter_map(|route| route.timeout)
        .fold(UNREADY_TIMEOUT, Duration::max);
    let is_old = |time: Timestamp| view.now.since(time.max(view.clock_stable_since)) >= timeout;
    // A task that fits on no node does not show whether a restart helps.
    let is_settled = |task: &Task| {
        (task.node.is_none() || task.status.state == TaskState::Running)
            && is_old(task.meta.created_at)
    };
    if !plan.actions.is_empty()
        || view.is_updating()
        || maintenance_of(view.state, view.service).is_some()
        || !slots
            .iter()
            .flat_map(SlotTasks::wanted)
            .all(|task| is_settled(task))
    {
        return;
    }

    let ready = RunningTasks::of(view.state, view.service.id).ready;
    let others_work = ready.iter().any(|task| is_old(task.meta.updated_at));
    let is_due = |task: &Task| {
        let may_help = match task.status.unready() {
            // An overloaded task misses its probes too, but routers still get responses from it.
            Some(Unready::Hung) => {
                others_work || silent_tasks(view.state).any(|(id, _)| id == task.id)
            }
            Some(Unready::Failing) => others_work,
            Some(Unready::Paused) | None => false,
        };
        let node = view.node_of(task);
        may_help
            && is_old(task.meta.updated_at)
            && !is_dirty(view, task)
            && node.is_some_and(|node| takes_new_tasks(node) && !node.is_sick())
    };

    let due = slots.iter().flat_map(|slot| {
        slot.wanted()
            .filter(move |task| is_due(task) && should_restart(view, task, slot))
    });
    if let Some(task) = due.min_by_key(|task| task.meta.updated_at) {
        plan.retire(task, Desired::Shutdown);
        plan.push(Action::Create {
            slot: task.slot.clone(),
            desired: Desired::Ready,
            not_before: successor_start(view, task),
        });
    }
}

//! Decides which tasks of one service to create, start, stop and remove.
//!
//! The same view gives the same plan, and repeated plans converge. A slot never has two running tasks, except briefly
//! during a start-first update. All progress is in the store, so a new leader resumes restart delays and updates.

mod cron;
mod dirty;
mod enforce;
mod global;
mod job;
mod outage;
mod plan;
mod reap;
pub(crate) mod relief;
mod replicated;
mod restart;
mod slot;
pub(crate) mod stop_order;
mod unready;
mod update;
mod view;

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use shoal_types::{
    Desired,
    object::{Task, TaskSlot},
    spec::stack_of,
};

use self::slot::{SlotTasks, sort_by_slot};
pub use self::{
    dirty::{is_earlier_failure, is_outdated},
    outage::shown_desired,
};
pub(crate) use self::{
    enforce::{REASON, REJECTED, enforce},
    outage::end_after_reboot,
    plan::{Action, ServicePlan},
    view::{ServiceView, update_order},
};

/// Returns the actions that the service in `view` needs.
pub(crate) fn decide(view: &ServiceView<'_>) -> ServicePlan {
    let mut plan = decide_tasks(view);
    for deadline in view
        .tasks
        .iter()
        .filter_map(|task| view.drain_deadline(task))
    {
        plan.wake(deadline);
    }
    plan
}

fn decide_tasks(view: &ServiceView<'_>) -> ServicePlan {
    // The finished tasks of a job are the history of its runs.
    if is_stopped_by_restore(view) || (view.service.is_held() && view.service.spec.mode.is_job()) {
        return decide_stopped(view);
    }
    if view.service.is_held() {
        return decide_removed(&view.tasks, usize::MAX);
    }
    // The tasks of the earlier mode end first, because their successors have other slots, and so
    // would not wait for them.
    let spec = &view.service.spec;
    if view
        .service
        .previous
        .iter()
        .any(|old| old.spec.mode.is_other_kind(&spec.mode))
    {
        let mut earlier = view.tasks.clone();
        earlier.retain(|task| {
            task.spec_version != view.service.spec_version
                && task.desired == Desired::Remove
                && (task.status.state.is_terminal() || !view.has_stopped(task))
        });
        if !earlier.is_empty() {
            return decide_removed(&earlier, usize::MAX);
        }
    }
    if let Some(schedule) = &spec.extensions.schedule {
        return cron::decide(view, schedule);
    }
    let mut plan = ServicePlan::default();
    if view.service.spec.mode.is_job() {
        job::decide(view, &mut plan);
        return plan;
    }
    let tasks = sort_by_slot(&view.tasks);
    let slots = SlotTasks::all(&tasks);
    let selection = match view.service.replicas() {
        _idle if view.service.extensions.asleep => replicated::choose(view, &slots, 0),
        Some(replicas) => replicated::choose(view, &slots, replicas),
        None => global::choose(view, &slots),
    };
    for (slot, desired) in &selection.surplus {
        for task in slot.tasks {
            plan.retire(task, *desired);
        }
    }
    // Clean up tasks that should stop and have no node, or that only await deletion.
    let removed: BTreeSet<&TaskSlot> = selection.surplus.iter().map(|(slot, _)| slot.at).collect();
    let staying = slots.iter().filter(|slot| !removed.contains(slot.at));
    for task in staying.flat_map(|slot| slot.tasks) {
        if !task.desired.wants_run() {
            plan.retire(task, task.desired);
        }
    }
    let mut restarted = BTreeSet::new();
    for slot in &selection.kept {
        if relief::advance(view, slot, &mut plan) || restart::restart_ended(view, slot, &mut plan) {
            restarted.insert(slot.at.clone());
        }
    }
    let steps = update::decide(view, &selection, &restarted);
    let rolls_back = steps
        .actions
        .iter()
        .any(|action| matches!(action, Action::Rollback(_)));
    if rolls_back {
        return steps;
    }
    if let Some(at) = steps.wake_at {
        plan.wake(at);
    }
    plan.actions.extend(steps.actions);
    // `SlotTasks::all` returned `slots` in sorted order.
    let known = |at: &TaskSlot| {
        let found = slots.binary_search_by(|slot| slot.at.cmp(at));
        found.ok().map(|index| &slots[index])
    };
    plan.unfinished = view.fills_plan(&selection.missing);
    for slot in selection.missing {
        let stopping = known(&slot).is_some_and(|p| p.stopping(view).next().is_some());
        // Wait for a predecessor that is still stopping.
        let desired = if stopping {
            Desired::Ready
        } else {
            Desired::Running
        };
        plan.create(slot, desired);
    }
    unready::decide(view, &selection.kept, &mut plan);
    reap::decide(view, &selection.kept, &mut plan);
    plan
}

/// Returns whether a restore has stopped the service's project.
fn is_stopped_by_restore(view: &ServiceView<'_>) -> bool {
    let stack = stack_of(&view.service.spec.labels);
    let restore = stack.and_then(|stack| view.state.restore_of(stack));
    restore.is_some_and(|own| own.progress.stops_project())
}

/// Empties the slots that have a task. Finished slots stay, so that no migration runs again if the
/// restore is cancelled.
fn decide_stopped(view: &ServiceView<'_>) -> ServicePlan {
    let mut plan = ServicePlan::default();
    let is_open =
        |task: &&Arc<Task>| !task.status.state.is_terminal() || task.desired == Desired::Remove;

    for slot in SlotTasks::all(&sort_by_slot(&view.tasks)) {
        if slot.tasks.iter().any(is_open) {
            for task in slot.tasks {
                plan.retire(task, Desired::Remove);
            }
        }
    }
    plan
}

/// Plans the tasks of a removed service: they are stopped, and then their records are deleted.
/// It reads no further tasks once it has `limit` actions.
pub(crate) fn decide_removed<'a>(
    tasks: impl IntoIterator<Item = &'a Arc<Task>>,
    limit: usize,
) -> ServicePlan {
    let mut plan = ServicePlan::default();
    for task in tasks {
        if plan.actions.len() >= limit {
            plan.unfinished = true;
            break;
        }
        plan.retire(task, Desired::Remove);
    }
    plan
}

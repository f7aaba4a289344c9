//! Decides which tasks of one service to create, start, stop and remove.
//!
//! The same view gives the same plan, and repeated plans converge. A slot never has two running tasks, except briefly
//! during a start-first update. All progress is in the store, so a new leader resumes restart delays and updates.

mod dirty;
mod enforce;
mod global;
mod job;
mod place;
mod plan;
mod reap;
mod replicated;
mod restart;
mod update;
mod view;

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, sync::Arc};

use shoal_types::{
    Desired,
    object::{Task, TaskPlace},
    spec::ServiceMode,
};

use self::place::{Place, by_place};

pub(crate) use self::{
    enforce::{REASON, REJECTED, enforce},
    plan::{Action, ServicePlan},
    view::ServiceView,
};

/// Decides what `view`'s service needs.
pub(crate) fn decide(view: &ServiceView<'_>) -> ServicePlan {
    let mut plan = ServicePlan::default();
    if view.service.spec.mode.is_job() {
        job::decide(view, &mut plan);
        return plan;
    }
    let tasks = by_place(&view.tasks);
    let places = Place::all(&tasks);
    let choice = match view.service.spec.mode {
        ServiceMode::Replicated { replicas } => replicated::choose(view, &places, replicas),
        _global => global::choose(view, &places),
    };
    for (place, desired) in &choice.surplus {
        for task in place.tasks {
            plan.retire(task, *desired);
        }
    }
    // Clean up tasks that should stop and have no node, or that only await deletion.
    let going: BTreeSet<&TaskPlace> = choice.surplus.iter().map(|(place, _)| place.at).collect();
    let staying = places.iter().filter(|place| !going.contains(place.at));
    for task in staying.flat_map(|place| place.tasks) {
        if !task.desired.wants_run() {
            plan.retire(task, task.desired);
        }
    }
    let mut tended = BTreeSet::new();
    for place in &choice.kept {
        if restart::tend(view, place, &mut plan) {
            tended.insert(place.at.clone());
        }
    }
    let steps = update::decide(view, &choice, &tended);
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
    // `Place::all` returned `places` in sorted order.
    let known = |at: &TaskPlace| {
        let found = places.binary_search_by(|place| place.at.cmp(at));
        found.ok().map(|index| &places[index])
    };
    plan.unfinished = choice.missing.len() == view.room;
    for place in choice.missing {
        let stopping = known(&place).is_some_and(|p| p.stopping(view).next().is_some());
        // Wait for a predecessor that is still stopping.
        let desired = if stopping {
            Desired::Ready
        } else {
            Desired::Running
        };
        plan.create(place, desired);
    }
    reap::decide(view, &choice.kept, &mut plan);
    plan
}

/// Plans the tasks of a removed service: they are stopped, and then their records are deleted.
pub(crate) fn decide_removed(tasks: &[Arc<Task>]) -> ServicePlan {
    let mut plan = ServicePlan::default();
    for task in tasks {
        plan.retire(task, Desired::Remove);
    }
    plan
}

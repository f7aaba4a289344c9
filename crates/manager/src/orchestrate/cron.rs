//! Scheduled jobs: starts and ends their runs. Each run is one iteration of the job.
//!
//! A change of the spec starts no run and stops none. Tasks that are created afterwards use the new spec.

use shoal_types::{
    Desired, TaskState,
    object::{Run, RunOutcome, RunStep},
    spec::{Overlap, Schedule},
};

use super::{
    job,
    plan::{Action, ServicePlan},
    slot::sort_by_slot,
    view::ServiceView,
};

pub(super) fn decide(view: &ServiceView<'_>, schedule: &Schedule) -> ServicePlan {
    let runs = &view.service.extensions.runs;
    let mut plan = ServicePlan::default();
    let mut steps = Vec::new();
    let mut is_active = false;
    if let Some(run) = runs.active() {
        let number = run.number;
        match advance(view, schedule, run, &mut plan) {
            Some(outcome) => steps.push(RunStep::End { number, outcome }),
            None => is_active = true,
        }
    }
    // Of several missed times, only the newest can start a run.
    if let Some(due) = schedule.last_between(runs.handled_until, view.now) {
        let overlaps = is_active && schedule.overlap == Overlap::Skip;
        if overlaps || view.state.is_drill() || view.now.since(due) > schedule.late {
            steps.push(RunStep::Skip { due });
        } else {
            let (number, due) = (runs.last + 1, Some(due));
            steps.push(RunStep::Start { number, due });
            is_active = false;
        }
    }
    if !is_active {
        // A run that ends gets no more tasks. The next pass stops its remaining ones.
        plan = ServicePlan::default();
    }
    retire_earlier_runs(view, &mut plan);
    plan.actions.extend(steps.into_iter().map(Action::Run));
    if let Some(next) = schedule.next_after(view.now.max(runs.handled_until)) {
        plan.wake(next);
    }
    plan
}

/// Plans the tasks of the active run. Returns its outcome if it is over.
fn advance(
    view: &ServiceView<'_>,
    schedule: &Schedule,
    run: &Run,
    plan: &mut ServicePlan,
) -> Option<RunOutcome> {
    let (mut tasks, earlier): (Vec<_>, Vec<_>) = sort_by_slot(&view.tasks)
        .into_iter()
        .partition(|task| task.extensions.run == run.number);
    // Recreate tasks that still wait for a node, because the new spec may be the fix for that.
    tasks.retain(|task| {
        let is_outdated = task.node.is_none() && task.spec_version != view.service.spec_version;
        if is_outdated {
            plan.retire(task, Desired::Remove);
        }
        !is_outdated
    });
    // A run begins only after the tasks of earlier runs have stopped.
    let has_begun = !tasks.is_empty() || earlier.iter().all(|task| view.has_stopped(task));
    if has_begun && let Some(outcome) = job::advance(view, &tasks, plan) {
        return Some(outcome);
    }
    // A clock that was set forward must not shorten the timeout.
    let started_at = run.started_at.max(view.clock_stable_since);
    let deadline = started_at.after(schedule.timeout?);
    plan.wake(deadline);
    (view.now >= deadline).then_some(RunOutcome::TimedOut)
}

/// Stops the tasks of runs that have ended, and removes those of runs that have left the history.
fn retire_earlier_runs(view: &ServiceView<'_>, plan: &mut ServicePlan) {
    let history = &view.service.extensions.runs.history;
    for task in &view.tasks {
        match history.iter().find(|run| run.number == task.extensions.run) {
            None => plan.retire(task, Desired::Remove),
            Some(run) if run.ended.is_some() && task.status.state != TaskState::Complete => {
                plan.retire(task, Desired::Shutdown);
            }
            Some(_) => {}
        }
    }
}

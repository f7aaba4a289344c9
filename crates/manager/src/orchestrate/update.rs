//! Rolling updates and rollbacks, one step at a time.
//!
//! No state is kept between steps. A task belongs to the update if it has the current spec, is not a restart, and is no
//! older than the update. These tasks show how many slots are being replaced, which have failed, and when the next step
//! is due.

use std::{collections::BTreeSet, time::Duration};

use shoal_types::{
    Desired, TaskState, Timestamp,
    object::{Task, TaskSlot, UpdateState, UpdateStatus},
    spec::{Availability, FailureAction, RestartCondition, UpdateConfig, UpdateOrder},
};

use super::{
    plan::{Action, ServicePlan},
    restart::is_leaving,
    slot::{SlotSelection, SlotTasks, should_restart},
    view::{ServiceView, ran, starts_first},
};
use crate::volumes::anonymous;

/// Decides the next step of the service's update. `restarted` slots are being restarted, which makes
/// them up to date too.
pub(super) fn decide(
    view: &ServiceView<'_>,
    selection: &SlotSelection<'_>,
    restarted: &BTreeSet<TaskSlot>,
) -> ServicePlan {
    let mut plan = ServicePlan::default();
    if let Some(UpdateState::Paused | UpdateState::RollbackPaused) = view.update_state() {
        return plan;
    }
    let dirty: Vec<&SlotTasks<'_>> = selection
        .kept
        .iter()
        .filter(|slot| {
            slot.is_dirty(view) && takes_updates(view, slot) && !has_given_up(view, slot)
        })
        .collect();
    if !view.is_updating() {
        if dirty.iter().any(|slot| !restarted.contains(slot.at)) {
            plan.push(Action::SetUpdate(UpdateStatus {
                state: UpdateState::Updating,
                started_at: view.now,
                completed_at: None,
                message: "update in progress".to_owned(),
            }));
            step(
                view,
                &view.service.spec.update,
                dirty,
                0,
                restarted,
                &mut plan,
            );
        }
        return plan;
    }
    let spec = &view.service.spec;
    let config = if view.is_rolling_back() {
        &spec.rollback
    } else {
        &spec.update
    };
    let progress = Progress::of(view, selection, config, &mut plan);
    if let Some(action) = react_to_failures(view, config, &progress, &dirty) {
        return ServicePlan {
            actions: vec![action],
            ..ServicePlan::default()
        };
    }
    if dirty.is_empty() {
        if progress.settled && restarted.is_empty() {
            plan.push(Action::SetUpdate(completed(view)));
        }
        return plan;
    }
    step(
        view,
        config,
        dirty,
        progress.in_flight,
        restarted,
        &mut plan,
    );
    plan
}

/// The progress of the current update.
#[derive(Default)]
struct Progress<'a> {
    /// Slots that are being replaced, or are in the delay that follows.
    in_flight: u64,
    /// The newest task of each slot that failed the update.
    failed: Vec<&'a Task>,
    /// Slots that the update has processed.
    slots: u64,
    /// All tasks that the update created have run long enough.
    settled: bool,
}

impl<'a> Progress<'a> {
    fn of(
        view: &ServiceView<'_>,
        selection: &SlotSelection<'a>,
        config: &UpdateConfig,
        plan: &mut ServicePlan,
    ) -> Self {
        let mut progress = Self {
            settled: true,
            ..Self::default()
        };
        let monitor = monitor(config);
        for slot in &selection.kept {
            let created: Vec<&'a Task> = slot
                .tasks
                .iter()
                .copied()
                .map(AsRef::as_ref)
                .filter(|task| view.in_update(task))
                .collect();
            let Some(newest) = created.last() else {
                continue;
            };
            progress.slots += 1;
            let early = |task: &&Task| {
                ended_by_itself(task)
                    && ran(view, task) <= monitor
                    && !is_one_shot(view, slot, task)
                    && !is_retried_one_shot(view, slot, task)
            };
            progress.failed.extend(created.iter().copied().rfind(early));
            let since = newest.meta.updated_at;
            let running = newest.status.state == TaskState::Running;
            let ended = newest.status.state.is_terminal();
            if !ended && !newest.desired.wants_run() {
                continue;
            }
            if !running && !ended {
                progress.in_flight += 1;
                progress.settled = false;
                continue;
            }
            let next = since.after(config.delay);
            if view.now < next {
                progress.in_flight += 1;
                plan.wake(next);
            }
            let proven = since.after(monitor);
            if running && view.now < proven {
                progress.settled = false;
                plan.wake(proven);
            }
        }
        progress
    }
}

/// Returns how long a task must run for its update to succeed. This is never shorter than the
/// delay, so that a task is still monitored when the next one is replaced.
fn monitor(config: &UpdateConfig) -> Duration {
    if config.delay >= config.monitor {
        config.delay + Duration::from_secs(1)
    } else {
        config.monitor
    }
}

/// Returns how many slots may be replaced at once. If anonymous volumes rule out the order
/// start-first, one replica keeps serving instead.
fn parallelism(view: &ServiceView<'_>, config: &UpdateConfig) -> u64 {
    let limit = if config.parallelism == 0 {
        u64::MAX
    } else {
        config.parallelism
    };
    match view.service.replicas() {
        Some(replicas @ 2..)
            if config.order == UpdateOrder::StartFirst
                && anonymous::are_inherited(view.state, view.service) =>
        {
            limit.min(replicas - 1)
        }
        _ => limit,
    }
}

/// Replaces as many `dirty` slots as the parallelism allows, starting with those that are not running.
fn step(
    view: &ServiceView<'_>,
    config: &UpdateConfig,
    mut dirty: Vec<&SlotTasks<'_>>,
    in_flight: u64,
    restarted: &BTreeSet<TaskSlot>,
    plan: &mut ServicePlan,
) {
    let capacity = parallelism(view, config).saturating_sub(in_flight);
    let start_first = starts_first(view.state, view.service, config.order);
    let prepare_first = !start_first;
    dirty.retain(|slot| !restarted.contains(slot.at));
    dirty.sort_by_key(|slot| (slot.is_running(view), slot.at));
    for slot in dirty
        .into_iter()
        .take(usize::try_from(capacity).unwrap_or(usize::MAX))
    {
        let old: Vec<_> = slot.live(view).collect();
        // If an update interrupted another, there are several outdated tasks. The most advanced one
        // keeps serving, unless a task that is leaving its node does.
        let served = slot.wanted().any(|task| is_leaving(view, task));
        let keeper = old
            .iter()
            .max_by_key(|task| task.status.state)
            .filter(|task| match task.status.state {
                TaskState::Running => start_first || prepare_first,
                _not_running => start_first && !served,
            });
        for task in &old {
            if keeper.is_none_or(|keeper| keeper.id != task.id) {
                plan.retire(task, Desired::Shutdown);
            }
        }
        // A task that this step stops may also keep running for a while.
        let superseded = old.len() > usize::from(keeper.is_some());
        let stopping = superseded || served || slot.stopping(view).next().is_some();
        let waits = stopping || (prepare_first && keeper.is_some());
        plan.create(
            slot.at.clone(),
            if waits {
                Desired::Ready
            } else {
                Desired::Running
            },
        );
    }
}

/// Returns the failure action if the update has too many failures.
fn react_to_failures(
    view: &ServiceView<'_>,
    config: &UpdateConfig,
    progress: &Progress<'_>,
    dirty: &[&SlotTasks<'_>],
) -> Option<Action> {
    let newest = progress.failed.iter().max_by_key(|t| t.meta.updated_at)?;
    let fresh =
        u64::try_from(dirty.iter().filter(|p| !has_updated_task(view, p)).count()).unwrap_or(0);
    let total = progress.slots + fresh;
    #[expect(
        clippy::cast_precision_loss,
        reason = "a rounding error is too small to affect the ratio"
    )]
    let ratio = progress.failed.len() as f32 / total.max(1) as f32;
    if ratio <= config.max_failure_ratio {
        return None;
    }
    let update = view.service.update.as_ref()?;
    let rolling_back = view.is_rolling_back();
    let failed = format!("due to failure or early termination of task {}", newest.id);
    let paused = |state, word| {
        Action::SetUpdate(UpdateStatus {
            state,
            message: format!("{word} paused {failed}"),
            ..update.clone()
        })
    };
    match config.failure_action {
        FailureAction::Continue => None,
        FailureAction::Rollback if !rolling_back && view.service.previous.is_some() => {
            Some(Action::Rollback(UpdateStatus {
                state: UpdateState::RollbackStarted,
                started_at: view.now,
                completed_at: None,
                message: format!("update rolled back {failed}"),
            }))
        }
        // A rollback that fails is never rolled back.
        FailureAction::Pause | FailureAction::Rollback if rolling_back => {
            Some(paused(UpdateState::RollbackPaused, "rollback"))
        }
        FailureAction::Pause | FailureAction::Rollback => {
            Some(paused(UpdateState::Paused, "update"))
        }
    }
}

fn has_updated_task(view: &ServiceView<'_>, slot: &SlotTasks<'_>) -> bool {
    slot.tasks.iter().any(|task| view.in_update(task))
}

/// Returns whether the update's task in this slot was rejected, and the restart policy allows no further attempt. The slot
/// keeps its old task until the next update.
fn has_given_up(view: &ServiceView<'_>, slot: &SlotTasks<'_>) -> bool {
    let (Some(update), Some(newest)) = (&view.service.update, slot.tasks.last()) else {
        return false;
    };
    newest.spec_version == view.service.spec_version
        && newest.meta.created_at >= update.started_at
        && newest.status.state == TaskState::Rejected
        && !should_restart(view, newest, slot)
}

/// Tasks on a paused node are not updated.
fn takes_updates(view: &ServiceView<'_>, slot: &SlotTasks<'_>) -> bool {
    let TaskSlot::Node(node) = slot.at else {
        return true;
    };
    view.state
        .node(node)
        .is_some_and(|node| node.spec.availability == Availability::Active)
}

fn completed(view: &ServiceView<'_>) -> UpdateStatus {
    let update = view.service.update.as_ref();
    let (state, message) = if view.is_rolling_back() {
        (UpdateState::RollbackCompleted, "rollback completed")
    } else {
        (UpdateState::Completed, "update completed")
    };
    UpdateStatus {
        state,
        started_at: update.map_or(Timestamp::EPOCH, |update| update.started_at),
        completed_at: Some(view.now),
        message: message.to_owned(),
    }
}

/// Returns whether the task ended without a request to stop.
fn ended_by_itself(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Complete | TaskState::Failed | TaskState::Rejected | TaskState::Orphaned
    )
}

/// Returns whether `task` is a one-shot Compose service that has succeeded. If it replaces a running
/// task, its exit is more likely a broken release of a long-running program.
fn is_one_shot(view: &ServiceView<'_>, slot: &SlotTasks<'_>, task: &Task) -> bool {
    let replaces_running_task = || {
        let mut others = slot.tasks.iter().filter(|other| !view.in_update(other));
        others.any(|other| match other.status.state {
            TaskState::Running => true,
            TaskState::Shutdown => other.meta.updated_at >= task.meta.created_at,
            _other => false,
        })
    };
    task.status.state == TaskState::Complete
        && view.service.spec.extensions.compose
        && task.spec.restart.condition != RestartCondition::Any
        && !replaces_running_task()
}

/// Returns whether `task` is a failed attempt of a Compose service whose last run had completed. No
/// running version needs protection, and a rollback would run the old command again.
fn is_retried_one_shot(view: &ServiceView<'_>, slot: &SlotTasks<'_>, task: &Task) -> bool {
    let previous = slot
        .tasks
        .iter()
        .rfind(|other| other.spec_version != task.spec_version);
    task.status.state == TaskState::Failed
        && view.service.spec.extensions.compose
        && task.spec.restart.condition == RestartCondition::OnFailure
        && previous.is_some_and(|previous| previous.status.state == TaskState::Complete)
}

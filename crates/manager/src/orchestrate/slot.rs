//! The current and former tasks of one slot, or of one node for a global service.

use std::sync::Arc;

use shoal_types::{
    Desired, TaskId, TaskState, Timestamp,
    object::{Task, TaskSlot},
};

use super::{
    dirty::is_dirty,
    view::{ServiceView, ran},
};

/// A slot and its tasks, oldest first. A slot is the position of one replica, and a global service has one slot per node.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlotTasks<'a> {
    pub(super) at: &'a TaskSlot,
    pub(super) tasks: &'a [&'a Arc<Task>],
}

/// Sorts tasks into the order that [`SlotTasks::all`] requires.
pub(super) fn sort_by_slot<'a>(
    tasks: impl IntoIterator<Item = &'a Arc<Task>>,
) -> Vec<&'a Arc<Task>> {
    fn order(task: &Task) -> (&TaskSlot, Timestamp, TaskId) {
        (&task.slot, task.meta.created_at, task.id)
    }
    let mut tasks: Vec<_> = tasks.into_iter().collect();
    tasks.sort_by(|a, b| order(a).cmp(&order(b)));
    tasks
}

impl<'a> SlotTasks<'a> {
    /// Groups `tasks` by slot. They must be sorted by [`sort_by_slot`].
    pub(super) fn all(tasks: &'a [&'a Arc<Task>]) -> Vec<Self> {
        let slots = tasks.chunk_by(|a, b| a.slot == b.slot);
        let slot = |tasks: &'a [&'a Arc<Task>]| Self {
            at: &tasks[0].slot,
            tasks,
        };
        slots.map(slot).collect()
    }

    pub(super) fn wanted(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks
            .iter()
            .copied()
            .filter(|task| task.desired.wants_run())
    }

    /// Returns the tasks that should run and have neither ended nor lost their node.
    pub(super) fn live(&self, view: &ServiceView<'_>) -> impl Iterator<Item = &'a Arc<Task>> {
        self.wanted().filter(|task| !view.is_over(task))
    }

    /// Returns the tasks that should stop and may still be running.
    pub(super) fn stopping(&self, view: &ServiceView<'_>) -> impl Iterator<Item = &'a Arc<Task>> {
        self.tasks.iter().copied().filter(|task| {
            !task.desired.wants_run() && !view.has_stopped(task) && !view.may_overtake(task)
        })
    }

    /// Returns the slot's last task if it has ended and the restart policy allows no replacement. Such a slot counts as filled,
    /// but service updates still apply to it.
    pub(super) fn finished(&self, view: &ServiceView<'_>) -> Option<&'a Arc<Task>> {
        if self.wanted().next().is_some() {
            return None;
        }
        let stopped = |task: &&Arc<Task>| task.desired == Desired::Shutdown;
        let newest = self.tasks.iter().copied().rfind(stopped)?;
        (!should_restart(view, newest, self)).then_some(newest)
    }

    pub(super) fn is_running(&self, view: &ServiceView<'_>) -> bool {
        self.live(view)
            .any(|task| task.status.state == TaskState::Running)
    }

    /// Returns whether the slot's task was created from a spec that differs from the service's.
    pub(super) fn is_dirty(&self, view: &ServiceView<'_>) -> bool {
        // Check the common case first, because it needs no node lookups.
        let current = view.service.spec_version;
        if self.tasks.iter().all(|task| task.spec_version == current) {
            return false;
        }
        let mut live = self.live(view).peekable();
        if live.peek().is_some() {
            return live.all(|task| is_dirty(view, task));
        }
        self.finished(view).is_some_and(|task| is_dirty(view, task))
    }
}

/// The slots that a service keeps, removes and adds.
#[derive(Default)]
pub(super) struct SlotSelection<'a> {
    /// The slots to keep.
    pub(super) kept: Vec<SlotTasks<'a>>,
    /// The slots to remove, with the desired state for their tasks.
    pub(super) surplus: Vec<(SlotTasks<'a>, Desired)>,
    /// The slots that need a new task, up to the limit of one plan.
    pub(super) missing: Vec<TaskSlot>,
}

/// Returns whether the restart policy requires a replacement for `task`, which has ended.
pub(super) fn should_restart(view: &ServiceView<'_>, task: &Task, slot: &SlotTasks<'_>) -> bool {
    let policy = &task.spec.restart;
    let allowed = policy.condition.restarts_after(task.status.state);
    if !allowed || policy.max_attempts == 0 {
        return allowed;
    }
    // A task that ran for the whole restart window counts as a success and resets the attempt count. SwarmKit instead counts
    // the attempts within the window, so it never reaches the limit if the restart delay is as long as the window.
    let is_success = |t: &&Arc<Task>| {
        let has_run = t.status.state.is_terminal() && ran(view, t) >= policy.window;
        !policy.window.is_zero() && has_run
    };
    // Count the restarts, which are the tasks that have a `not_before` time. The reaper keeps enough old tasks for this count.
    let attempts = slot
        .tasks
        .iter()
        .rev()
        .filter(|t| t.spec_version == task.spec_version)
        .take_while(|t| !is_success(t))
        .filter(|t| t.not_before != Timestamp::EPOCH)
        .count();
    u64::try_from(attempts).unwrap_or(u64::MAX) < policy.max_attempts
}

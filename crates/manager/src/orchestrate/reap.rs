//! Removes ended tasks beyond the history limit.

use shoal_types::TaskState;

use super::{
    plan::{Action, ServicePlan},
    slot::SlotTasks,
    view::ServiceView,
};

/// Deletes the oldest ended tasks beyond the history limit, which includes the running task. Tasks
/// that a restart policy or a running update still counts are kept.
pub(super) fn decide(view: &ServiceView<'_>, kept: &[SlotTasks<'_>], plan: &mut ServicePlan) {
    let limit = view
        .state
        .cluster()
        .map_or(5, |cluster| cluster.task_history_limit);
    // The cluster's limit counts replicas, so their history must not multiply it.
    let is_crowded = view.state.task_count() as u64 > view.state.limits().tasks;
    let limit = if is_crowded { 1 } else { limit };
    let Ok(limit) = usize::try_from(limit) else {
        return;
    };
    let is_job = view.service.spec.mode.is_job();
    for slot in kept {
        let attempts = slot.tasks.last().map_or(0, |t| t.spec.restart.max_attempts);
        let limit = match attempts {
            0 => limit,
            n => limit.max(usize::try_from(n).unwrap_or(usize::MAX).saturating_add(1)),
        };
        let excess = slot.tasks.len().saturating_sub(limit);
        // Always keep the newest record, because it may show that the slot is finished.
        let older = &slot.tasks[..slot.tasks.len().saturating_sub(1)];
        let ended = older.iter().filter(|task| {
            let counted = view.is_updating() && view.in_update(task);
            // A job counts its completed tasks.
            let counted = counted || (is_job && task.status.state == TaskState::Complete);
            task.status.state.is_terminal() && !task.desired.wants_run() && !counted
        });
        for task in ended.take(excess) {
            plan.push(Action::Forget { task: task.id });
        }
    }
}

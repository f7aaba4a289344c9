//! Jobs: services whose tasks run to completion. Each change of the spec starts a new iteration.

use std::{collections::BTreeSet, sync::Arc};

use shoal_types::{
    Desired, Slot, TaskState,
    object::{RunOutcome, Task, TaskSlot},
    spec::{Availability, RestartCondition, ServiceMode},
};

use super::{
    global,
    plan::{Action, ServicePlan},
    reap, restart,
    slot::{SlotTasks, should_restart, sort_by_slot},
    view::ServiceView,
};
use crate::schedule;

pub(super) fn decide(view: &ServiceView<'_>, plan: &mut ServicePlan) {
    let (current, old): (Vec<_>, Vec<_>) = sort_by_slot(&view.tasks)
        .into_iter()
        .partition(|task| task.spec_version == view.service.spec_version);
    for task in old {
        plan.retire(task, Desired::Remove);
    }
    advance(view, &current, plan);
}

/// Plans one iteration, whose `tasks` are sorted by slot. Returns its outcome if no task runs or remains to be created.
pub(super) fn advance(
    view: &ServiceView<'_>,
    tasks: &[&Arc<Task>],
    plan: &mut ServicePlan,
) -> Option<RunOutcome> {
    let slots = SlotTasks::all(tasks);
    let (mut complete, mut active, mut abandoned) = (0u64, 0u64, 0u64);
    for slot in &slots {
        if slot
            .tasks
            .iter()
            .any(|task| task.status.state == TaskState::Complete)
        {
            complete += 1;
        } else if restart_ended(view, slot, plan) {
            active += 1;
        } else {
            abandoned += 1;
        }
    }
    let taken: BTreeSet<&TaskSlot> = slots.iter().map(|slot| slot.at).collect();
    let mut awaits_node = false;
    let missing: Vec<TaskSlot> = match view.service.spec.mode {
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } => {
            let left = total_completions.saturating_sub(complete + active + abandoned);
            let capacity = match max_concurrent {
                0 => u64::MAX,
                limit => limit.saturating_sub(active),
            };
            (0..total_completions)
                .map(|slot| TaskSlot::Slot(Slot(slot)))
                .filter(|slot| !taken.contains(slot))
                .take(usize::try_from(left.min(capacity)).unwrap_or(usize::MAX))
                .take(view.max_new_tasks)
                .collect()
        }
        _global => {
            let mut nodes = global::eligible(view);
            nodes.retain(|node| {
                node.spec.availability == Availability::Active
                    && !taken.contains(&TaskSlot::Node(node.id))
            });
            // A node that is reconnecting gets its task when it is ready.
            awaits_node = !nodes.is_empty();
            nodes.retain(|node| schedule::takes_new_tasks(node));
            nodes.iter().map(|node| TaskSlot::Node(node.id)).collect()
        }
    };
    plan.unfinished = view.fills_plan(&missing);
    let is_over = active == 0 && missing.is_empty() && !awaits_node;
    for slot in missing {
        plan.create(slot, Desired::Complete);
    }
    reap::decide(view, &slots, plan);
    is_over.then_some(match (abandoned, complete) {
        (0, 0) => RunOutcome::Empty,
        (0, _) => RunOutcome::Succeeded,
        _ => RunOutcome::Failed,
    })
}

/// Replaces failed tasks in the slot. Returns whether a task runs or will run there.
fn restart_ended(view: &ServiceView<'_>, slot: &SlotTasks<'_>, plan: &mut ServicePlan) -> bool {
    let (over, live): (Vec<_>, Vec<_>) = slot.wanted().partition(|task| view.is_over(task));
    for task in &over {
        plan.retire(task, Desired::Shutdown);
    }
    if !live.is_empty() {
        for task in live {
            restart::promote(view, slot, task, plan);
        }
        return true;
    }
    let Some(newest) = slot.tasks.last() else {
        return false;
    };
    if restart::is_waiting(view, newest, plan) {
        return true;
    }
    let node_stays = match slot.at {
        TaskSlot::Slot(_) => true,
        TaskSlot::Node(id) => global::eligible(view).iter().any(|node| node.id == *id),
    };
    let again = node_stays
        && newest.spec.restart.condition != RestartCondition::None
        && should_restart(view, newest, slot);
    if again {
        plan.push(Action::Create {
            slot: slot.at.clone(),
            desired: Desired::Ready,
            not_before: restart::successor_start(view, newest),
        });
    }
    again
}

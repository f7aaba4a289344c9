//! The orchestrator's output: the actions for one service.

use shoal_types::{
    Desired, TaskId, Timestamp,
    object::{RunStep, Task, TaskSlot, UpdateStatus},
};

/// One step of a service's plan.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    Create {
        slot: TaskSlot,
        desired: Desired,
        /// The earliest start time. It is [`Timestamp::EPOCH`] unless the task replaces one that ended.
        not_before: Timestamp,
    },
    SetDesired {
        task: TaskId,
        desired: Desired,
    },
    /// Marks an unassigned task as shut down.
    Settle {
        task: TaskId,
    },
    /// Deletes the task's record.
    Forget {
        task: TaskId,
    },
    /// Starts, skips or ends a run of a scheduled job.
    Run(RunStep),
    SetUpdate(UpdateStatus),
    /// Rolls back to the previous spec. Nothing else can be planned until this is done.
    Rollback(UpdateStatus),
}

/// The actions that a service needs now, and when to plan again even if nothing changes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ServicePlan {
    pub(crate) actions: Vec<Action>,
    pub(crate) wake_at: Option<Timestamp>,
    /// Whether the plan omits some actions because of its size limit. If so, plan again after applying it.
    pub(crate) unfinished: bool,
}

impl ServicePlan {
    pub(super) fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Leaves the actions beyond `limit` to later plans.
    pub(crate) fn truncate(&mut self, limit: usize) {
        // A successor follows the end of its predecessor. In a later plan, it would lose its delay.
        let keeps_successor = matches!(self.actions.get(limit), Some(Action::Create { .. }));
        let limit = limit + usize::from(keeps_successor);
        self.unfinished |= self.actions.len() > limit;
        self.actions.truncate(limit);
    }

    /// Requests another pass no later than `at`.
    pub(super) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    pub(super) fn create(&mut self, slot: TaskSlot, desired: Desired) {
        self.push(Action::Create {
            slot,
            desired,
            not_before: Timestamp::EPOCH,
        });
    }

    /// Requests that `task` stop. A task without a node ends immediately.
    pub(super) fn retire(&mut self, task: &Task, desired: Desired) {
        let is_unassigned = task.node.is_none();
        if desired == Desired::Remove && (is_unassigned || task.status.state.is_terminal()) {
            self.push(Action::Forget { task: task.id });
            return;
        }
        if task.desired < desired {
            self.push(Action::SetDesired {
                task: task.id,
                desired,
            });
        }
        if is_unassigned && !task.status.state.is_terminal() {
            self.push(Action::Settle { task: task.id });
        }
    }
}

//! The orchestrator's output: the actions for one service.

use shoal_types::{
    Desired, TaskId, Timestamp,
    object::{Task, TaskPlace, UpdateStatus},
};

/// One step of a service's plan.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Action {
    Create {
        place: TaskPlace,
        desired: Desired,
        /// The epoch marks a task that does not replace an ended one.
        not_before: Timestamp,
    },
    SetDesired {
        task: TaskId,
        desired: Desired,
    },
    /// Marks a task as shut down that was never assigned to a node.
    Settle {
        task: TaskId,
    },
    /// Deletes the task's record.
    Forget {
        task: TaskId,
    },
    SetUpdate(UpdateStatus),
    /// Rolls back to the previous spec. Nothing else can be planned until this is done.
    Rollback(UpdateStatus),
}

/// The actions that a service needs now, and when to plan again even if nothing changes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ServicePlan {
    pub(crate) actions: Vec<Action>,
    pub(crate) wake_at: Option<Timestamp>,
    /// Not all places fit in this plan, so plan again after applying it.
    pub(crate) unfinished: bool,
}

impl ServicePlan {
    pub(super) fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Requests another pass no later than `at`.
    pub(super) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    pub(super) fn create(&mut self, place: TaskPlace, desired: Desired) {
        self.push(Action::Create {
            place,
            desired,
            not_before: Timestamp::EPOCH,
        });
    }

    /// Requests that `task` stop. A task without a node ends immediately.
    pub(super) fn retire(&mut self, task: &Task, desired: Desired) {
        let unheard_of = task.node.is_none();
        if desired == Desired::Remove && (unheard_of || task.status.state.is_terminal()) {
            self.push(Action::Forget { task: task.id });
            return;
        }
        if task.desired < desired {
            self.push(Action::SetDesired {
                task: task.id,
                desired,
            });
        }
        if unheard_of && !task.status.state.is_terminal() {
            self.push(Action::Settle { task: task.id });
        }
    }
}

//! Decides which tasks of one service to create, start, stop and remove.
//!
//! The same view gives the same plan, and repeated plans converge. A slot never has two running tasks, except briefly
//! during a start-first update. All progress is in the store, so a new leader resumes restart delays and updates.

mod dirty;
mod enforce;
mod global;
mod job;
mod place;
mod reap;
mod replicated;
mod restart;
mod update;

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, TaskId, TaskState, Timestamp,
    object::{Node, NodeState, Service, Task, TaskPlace, UpdateStatus},
    spec::{Availability, ServiceMode},
};

pub(crate) use self::enforce::{REASON, REJECTED, enforce};
use self::place::{Place, by_place};

/// A service and all of its tasks, at one moment.
pub(crate) struct ServiceView<'a> {
    pub(crate) state: &'a State,
    pub(crate) service: &'a Service,
    pub(crate) tasks: Vec<Arc<Task>>,
    pub(crate) now: Timestamp,
    /// The time since which no clock jump has been seen. Earlier timestamps may be unreliable.
    pub(crate) even_since: Timestamp,
    /// The run time of each task that this leader saw end.
    pub(crate) ran: &'a BTreeMap<TaskId, Duration>,
    /// The maximum number of places to fill in one plan.
    pub(crate) room: usize,
}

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
    fn push(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Requests another pass no later than `at`.
    fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }

    fn create(&mut self, place: TaskPlace, desired: Desired) {
        self.push(Action::Create {
            place,
            desired,
            not_before: Timestamp::EPOCH,
        });
    }

    /// Requests that `task` stop. A task without a node ends immediately.
    fn retire(&mut self, task: &Task, desired: Desired) {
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

/// Decides what `view`'s service needs.
pub(crate) fn decide(view: &ServiceView<'_>) -> ServicePlan {
    let mut plan = ServicePlan::default();
    match view.service.spec.mode {
        ServiceMode::ReplicatedJob { .. } | ServiceMode::GlobalJob => {
            job::decide(view, &mut plan);
            return plan;
        }
        ServiceMode::Replicated { .. } | ServiceMode::Global => {}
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

/// Which places a service fills.
struct Choice<'a> {
    /// The places to keep.
    kept: Vec<Place<'a>>,
    /// The places to remove, with the desired state for their tasks.
    surplus: Vec<(Place<'a>, Desired)>,
    /// The places that need a new task, up to the limit of one plan.
    missing: Vec<TaskPlace>,
}

impl ServiceView<'_> {
    fn node_of(&self, task: &Task) -> Option<&Arc<Node>> {
        self.state.node(task.node.as_ref()?)
    }

    /// Returns whether the task has ended, or its node must not or cannot run it.
    fn is_over(&self, task: &Task) -> bool {
        task.status.state.is_terminal() || self.has_lost_its_node(task)
    }

    fn has_lost_its_node(&self, task: &Task) -> bool {
        task.node.is_some() && self.node_of(task).is_none_or(|node| !keeps_tasks(node))
    }

    /// Returns whether the task has stopped, as far as the manager can tell.
    fn has_stopped(&self, task: &Task) -> bool {
        task.status.state.is_terminal()
            || self
                .node_of(task)
                .is_none_or(|node| node.status.state == NodeState::Down)
    }

    fn in_update(&self, task: &Task) -> bool {
        self.service.update.as_ref().is_some_and(|update| {
            task.spec_version == self.service.spec_version
                && task.not_before == Timestamp::EPOCH
                && task.meta.created_at >= update.started_at
        })
    }
}

/// Returns whether tasks may stay on the node. A paused, silent or reconnecting node keeps its tasks.
pub(crate) fn keeps_tasks(node: &Node) -> bool {
    node.status.state != NodeState::Down && node.spec.availability != Availability::Drain
}

/// The task ended without having been asked to.
fn ended_by_itself(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Complete | TaskState::Failed | TaskState::Rejected | TaskState::Orphaned
    )
}

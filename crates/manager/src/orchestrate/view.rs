//! The orchestrator's input: one service and its tasks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    Desired, TaskId, TaskState, Timestamp,
    object::{Node, NodeState, Service, Task, TaskSlot, UpdateState},
    spec::UpdateOrder,
};

use super::dirty::is_dirty;
use crate::volumes::{self, groups::membership, nodes::is_usable};

/// A service and all of its tasks, at one moment.
pub(crate) struct ServiceView<'a> {
    pub(crate) state: &'a State,
    pub(crate) service: &'a Service,
    pub(crate) tasks: Vec<Arc<Task>>,
    pub(crate) now: Timestamp,
    /// The clock has not jumped since this time. Earlier timestamps may be unreliable.
    pub(crate) clock_stable_since: Timestamp,
    /// How long each task ran, for the tasks that ended while this manager was the leader.
    pub(crate) ran: &'a BTreeMap<TaskId, Duration>,
    /// The maximum number of slots to fill in one plan.
    pub(crate) max_new_tasks: usize,
}

impl ServiceView<'_> {
    /// Returns whether further slots may be missing, which the next plan can fill.
    pub(super) fn fills_plan(&self, missing: &[TaskSlot]) -> bool {
        !missing.is_empty() && missing.len() == self.max_new_tasks
    }

    pub(super) fn node_of(&self, task: &Task) -> Option<&Arc<Node>> {
        self.state.node(task.node.as_ref()?)
    }

    /// Returns whether the task has ended, or its node must not or cannot run it.
    pub(super) fn is_over(&self, task: &Task) -> bool {
        task.status.state.is_terminal() || self.has_lost_its_node(task)
    }

    pub(super) fn has_lost_its_node(&self, task: &Task) -> bool {
        let Some(node) = self.node_of(task) else {
            return task.node.is_some();
        };
        let is_moving = || {
            volumes::is_moving_out(self.state, task)
                || membership(self.state, self.service).is_some_and(|group| group.is_moving)
        };
        let is_kept = is_usable(node)
            || (node.status.state != NodeState::Down && is_moving())
            || self.drain_deadline(task).is_some();
        !is_kept || self.is_evicted(task) || self.is_away_from_group(task)
    }

    /// Returns until when a project's one-time command may finish on its drained node.
    pub(super) fn drain_deadline(&self, task: &Task) -> Option<Timestamp> {
        let has_started = matches!(task.status.state, TaskState::Starting | TaskState::Running);
        if !(self.service.spec.extensions.compose && has_started && task.desired.wants_run()) {
            return None;
        }

        self.node_of(task)
            .filter(|node| !is_usable(node) && node.status.state != NodeState::Down)?;
        volumes::commands::deadline(self.state, self.service, task, self.now)
    }

    /// Returns whether the task must be replaced on the home of its group. A job may finish where
    /// it is, and the updater replaces an outdated task at its own pace.
    pub(super) fn is_away_from_group(&self, task: &Task) -> bool {
        let home = membership(self.state, self.service).and_then(|group| group.home);
        home.zip(task.node).is_some_and(|(home, node)| home != node)
            && !task.status.state.is_terminal()
            && !self.service.spec.mode.is_job()
            && !is_dirty(self, task)
    }

    /// Returns whether the task must stop for the sake of one of its volumes.
    pub(super) fn is_evicted(&self, task: &Task) -> bool {
        (!task.spec.container.mounts.is_empty() || task.extensions.keeps_anonymous)
            && !task.status.state.is_terminal()
            && volumes::is_evicted(self.state, task)
    }

    /// Returns whether `successor` must wait, without a timeout, until the node of `other` reports its end.
    pub(super) fn is_fenced_by(&self, successor: &Task, other: &Task) -> bool {
        if other.node.is_none() || other.status.state.is_terminal() {
            return false;
        }
        if self.service.spec.extensions.single_writer {
            return other.desired != Desired::Ready;
        }
        let has_claims = !other.extensions.volumes.is_empty()
            && other.node == successor.node
            && !other.desired.wants_run();
        has_claims
            || (other.desired != Desired::Ready
                && volumes::servers::compete(self.state, successor, other))
    }

    /// Returns whether the task has stopped, as far as the manager can tell. A single writer may still run on a node
    /// that is down.
    pub(super) fn has_stopped(&self, task: &Task) -> bool {
        let trusts_silence = !self.service.spec.extensions.single_writer;
        task.status.state.is_terminal()
            || self
                .node_of(task)
                .is_none_or(|node| trusts_silence && node.status.state == NodeState::Down)
    }

    /// Returns whether the task's node cannot stop it, and its successors may run beside it.
    pub(super) fn may_overtake(&self, task: &Task) -> bool {
        self.node_of(task)
            .is_some_and(|node| crate::schedule::is_broken(node))
            && !self.service.spec.mode.is_job()
            && update_order(self.state, self.service) == UpdateOrder::StartFirst
            && !self.tasks.iter().any(|new| {
                new.desired == Desired::Ready && new.extensions.relieves == Some(task.id)
            })
    }

    pub(super) fn update_state(&self) -> Option<UpdateState> {
        self.service.update.as_ref().map(|update| update.state)
    }

    /// Returns whether an update or a rollback is in progress.
    pub(super) fn is_updating(&self) -> bool {
        self.update_state() == Some(UpdateState::Updating) || self.is_rolling_back()
    }

    pub(super) fn is_rolling_back(&self) -> bool {
        self.update_state() == Some(UpdateState::RollbackStarted)
    }

    /// Returns whether the current update created the task.
    pub(super) fn in_update(&self, task: &Task) -> bool {
        self.service.update.as_ref().is_some_and(|update| {
            task.spec_version == self.service.spec_version
                && task.not_before == Timestamp::EPOCH
                && task.meta.created_at >= update.started_at
        })
    }
}

/// Returns the order of the service's current or last update or rollback.
pub(crate) fn update_order(state: &State, service: &Service) -> UpdateOrder {
    use UpdateState::{RollbackCompleted, RollbackPaused, RollbackStarted};
    let order = match service.update.as_ref().map(|update| update.state) {
        Some(RollbackStarted | RollbackPaused | RollbackCompleted) => service.spec.rollback.order,
        _update => service.spec.update.order,
    };
    if starts_first(state, service, order) {
        UpdateOrder::StartFirst
    } else {
        UpdateOrder::StopFirst
    }
}

/// Returns whether `order` lets two tasks of a slot run together. It never does if they would write to the same data.
pub(super) fn starts_first(state: &State, service: &Service, order: UpdateOrder) -> bool {
    order == UpdateOrder::StartFirst
        && !service.spec.extensions.single_writer
        && !volumes::claims_volumes(state, &service.spec)
        && !volumes::servers::is_server(&service.spec)
        && !volumes::groups::writes_path_alone(state, service)
        && !volumes::anonymous::are_exclusive(state, service)
}

/// Returns an upper bound on how long an ended task ran. If this leader did not observe the end, the task's whole lifetime is
/// used.
pub(super) fn ran(view: &ServiceView<'_>, task: &Task) -> Duration {
    if task.status.state == TaskState::Rejected {
        return Duration::ZERO;
    }
    let began = task.meta.created_at.max(task.not_before);
    let lived = task.meta.updated_at.since(began);
    view.ran.get(&task.id).copied().unwrap_or(lived)
}

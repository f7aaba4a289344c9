//! Placement beside the tasks that are being replaced.
//!
//! A slot counts once in the ranks, so that an update keeps the replicas spread. In a stop-first
//! update, the successor may also share its predecessor's resources and host ports.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId, ServiceId, TaskId, TaskState, Timestamp,
    object::{Service, Task, TaskSlot},
    spec::UpdateOrder,
};

use crate::{
    orchestrate::update_order,
    projects::stacks::is_down,
    schedule::{NodeIndex, Placer},
};

/// The tasks that have a successor. Kept only while tasks are being placed.
#[derive(Debug, Default)]
pub(super) struct Predecessors {
    /// The running tasks that will stop before their successors start.
    stopping_first: BTreeMap<(ServiceId, TaskSlot), Arc<Task>>,
    /// The tasks that are kept on a node that is down.
    lost: BTreeMap<(ServiceId, TaskSlot), TaskId>,
    /// The slots of the unplaced tasks that have mounts.
    restarting: BTreeSet<(ServiceId, TaskSlot)>,
}

impl Predecessors {
    /// Finds the predecessors in the services of the `unplaced` tasks, and excludes them from the
    /// ranks of their nodes. Call [`NodeIndex::count_again`] after the placement.
    pub(super) fn discount<'a>(
        state: &'a State,
        index: &mut NodeIndex,
        unplaced: impl Iterator<Item = &'a Task>,
    ) -> Self {
        let mut services: BTreeMap<ServiceId, Vec<&Task>> = BTreeMap::new();
        let mut found = Self::default();
        for task in unplaced {
            services.entry(task.service).or_default().push(task);
            if !task.spec.container.mounts.is_empty() {
                found.restarting.insert((task.service, task.slot.clone()));
            }
        }

        for (id, unplaced) in services {
            // Scaling replaces no task, so it need not read the service's other tasks.
            let is_waiting = unplaced.iter().any(|task| task.desired == Desired::Ready);
            if let Some(service) = state.service(&id)
                && (is_waiting || service.update.is_some())
            {
                found.add(state, index, service, &unplaced);
            }
        }
        found
    }

    fn add(&mut self, state: &State, index: &mut NodeIndex, service: &Service, unplaced: &[&Task]) {
        let stops_first = update_order(state, service) == UpdateOrder::StopFirst;
        let is_spread = service.replicas() > Some(1);

        let mut placed: Vec<&Arc<Task>> = state.tasks_of(service.id).collect();
        placed.retain(|task| {
            task.node.is_some() && task.desired.wants_run() && !task.status.state.is_terminal()
        });
        placed.sort_by_key(|task| task.meta.created_at);
        let all = placed
            .iter()
            .copied()
            .map(Arc::as_ref)
            .chain(unplaced.iter().copied());
        let newest: BTreeMap<&TaskSlot, &Task> = all.map(|task| (&task.slot, task)).collect();

        for task in placed
            .iter()
            .copied()
            .filter(|task| newest[&task.slot].id != task.id)
        {
            let slot = (service.id, task.slot.clone());
            if task.node.is_some_and(|node| is_down(state, node)) {
                self.lost.insert(slot, task.id);
            } else if stops_first
                && newest[&task.slot].desired == Desired::Ready
                && task.desired == Desired::Running
                && task.status.state == TaskState::Running
            {
                index.discount(task);
                self.stopping_first.insert(slot, Arc::clone(task));
            } else if is_spread {
                index.discount(task);
            }
        }
    }

    /// Returns whether the slot of `task`, which has mounts, has a task that is being placed.
    pub(super) fn has_successor(&self, task: &Task) -> bool {
        self.restarting.contains(&(task.service, task.slot.clone()))
    }

    /// Returns the predecessor of `task` that is kept on a node that is down.
    pub(super) fn lost(&self, task: &Task) -> Option<TaskId> {
        self.lost.get(&(task.service, task.slot.clone())).copied()
    }

    /// Returns the node of the predecessor that stops before `task` starts.
    pub(super) fn node_of(&self, task: &Task) -> Option<NodeId> {
        self.stopping_first
            .get(&(task.service, task.slot.clone()))?
            .node
    }

    /// Places `task` on its predecessor's node, if it fits there once the predecessor has stopped.
    pub(super) fn take_over(&self, index: &mut NodeIndex, task: &mut Task) -> bool {
        let Some(predecessor) = self.stopping_first.get(&(task.service, task.slot.clone())) else {
            return false;
        };
        let Some(node) = predecessor.node else {
            return false;
        };
        index.remove_task(predecessor.id);
        let is_placed = Placer::place_on(index, task, node).is_ok();
        index.discount(predecessor);
        is_placed
    }
}

/// Marks the new tasks that restart a slot whose tasks have all ended.
pub(super) fn mark_restarts(state: &State, service: &Service, new_tasks: &mut [Box<Task>]) {
    if service.spec.mode.is_job() {
        return;
    }

    let occupied = LazyCell::new(|| {
        let active = state
            .tasks_of(service.id)
            .filter(|task| !task.status.state.is_terminal());
        active.map(|task| &task.slot).collect::<BTreeSet<_>>()
    });

    for task in new_tasks {
        task.extensions.may_start_alone =
            task.not_before != Timestamp::EPOCH && !occupied.contains(&task.slot);
    }
}

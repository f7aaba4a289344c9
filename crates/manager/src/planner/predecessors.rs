//! Placement during stop-first updates, in which a successor is prepared while its predecessor still runs.
//!
//! The two tasks never run together, so the successor may share its predecessor's resources and host ports.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId, ServiceId, TaskState,
    object::{Task, TaskSlot},
    spec::UpdateOrder,
};

use crate::{
    orchestrate::update_order,
    schedule::{NodeIndex, Placer},
};

/// The running tasks that will stop before their successors start. Kept only while tasks are being placed.
#[derive(Debug, Default)]
pub(super) struct Predecessors(BTreeMap<(ServiceId, TaskSlot), Arc<Task>>);

impl Predecessors {
    /// Finds the predecessors in the services of the `unplaced` tasks, and excludes them from the ranks of their nodes.
    /// Call [`Self::restore`] after the placement.
    pub(super) fn discount<'a>(
        state: &State,
        index: &mut NodeIndex,
        unplaced: impl Iterator<Item = &'a Task>,
    ) -> Self {
        let mut slots: BTreeMap<ServiceId, BTreeSet<&TaskSlot>> = BTreeMap::new();
        for task in unplaced.filter(|task| task.desired == Desired::Ready) {
            slots.entry(task.service).or_default().insert(&task.slot);
        }
        let mut found = BTreeMap::new();
        for (id, new_slots) in slots {
            let order = state
                .service(&id)
                .map(|service| update_order(state, service));
            if order != Some(UpdateOrder::StopFirst) {
                continue;
            }
            let prepared = state.tasks_of(id).filter(|t| t.desired == Desired::Ready);
            let prepared: BTreeSet<&TaskSlot> = prepared.map(|task| &task.slot).collect();
            for task in state.tasks_of(id) {
                if task.desired == Desired::Running
                    && task.status.state == TaskState::Running
                    && (new_slots.contains(&task.slot) || prepared.contains(&task.slot))
                {
                    discount(index, task);
                    found.insert((id, task.slot.clone()), Arc::clone(task));
                }
            }
        }
        Self(found)
    }

    /// Returns the node of the predecessor of `task`.
    pub(super) fn node_of(&self, task: &Task) -> Option<NodeId> {
        self.0.get(&(task.service, task.slot.clone()))?.node
    }

    /// Places `task` on its predecessor's node, if it fits there once the predecessor has stopped.
    pub(super) fn take_over(&self, index: &mut NodeIndex, task: &mut Task) -> bool {
        let Some(predecessor) = self.0.get(&(task.service, task.slot.clone())) else {
            return false;
        };
        let Some(node) = predecessor.node else {
            return false;
        };
        index.remove_task(predecessor.id);
        let is_placed = Placer::place_on(index, task, node).is_ok();
        discount(index, predecessor);
        is_placed
    }

    /// Counts the predecessors in the ranks again.
    pub(super) fn restore(self, index: &mut NodeIndex) {
        for task in self.0.values() {
            index.set_task(task);
        }
    }
}

/// Indexes `task` as stopping: it holds its resources, but does not count in its node's rank. With a limit of replicas per
/// node it still counts, because it keeps running if its own successor fails.
fn discount(index: &mut NodeIndex, task: &Task) {
    let mut task = task.clone();
    if task.spec.placement.max_replicas_per_node == 0 {
        task.desired = Desired::Shutdown;
    }
    index.set_task(&task);
}

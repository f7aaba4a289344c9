//! Uses sick nodes only for tasks that no healthy node can take.

use std::sync::Arc;

use rand::Rng;
use shoal_raft_store::{Change, State};
use shoal_types::{
    TaskState, TaskStatus, Timestamp,
    object::{Node, NodeState, Task, TaskSlot},
    spec::RestartCondition,
};

use super::{Placers, Planner};
use crate::{
    draft::Draft,
    one_off,
    schedule::{Placer, is_broken},
};

impl Planner {
    /// Places `task` on the sick node that is most likely to run it, and returns whether one fits.
    pub(super) fn place_on_sick(&mut self, task: &mut Task, now: Timestamp) -> bool {
        let index = &mut self.index;
        if index.sick_nodes().is_empty() || matches!(task.slot, TaskSlot::Node(_)) {
            return false;
        }

        let failing = index.failing(task.service, task.spec_version, now);
        let nodes = index.sick_nodes().iter().filter_map(|id| index.get(*id));
        let mut ranks: Vec<_> = nodes
            .map(|info| {
                let node = &info.node;

                let failures = failing.get(&node.id).copied().unwrap_or(0);
                (is_broken(node), index.rank(task.service, node.id, failures))
            })
            .collect();

        ranks.sort_unstable();
        ranks
            .iter()
            .any(|(_, rank)| Placer::place_on(index, task, rank.node).is_ok())
    }

    /// Removes the tasks that sick nodes have not started, if they fit on healthy nodes, and
    /// returns their assigned copies. This counts as neither a restart nor a failed update.
    pub(super) fn reassign_unstarted(
        &mut self,
        draft: &mut Draft,
        placers: &mut Placers,
        rng: &mut impl Rng,
    ) -> Vec<Task> {
        let state = &draft.state;
        let nodes = self
            .index
            .sick_nodes()
            .iter()
            .filter_map(|id| state.node(id));
        let unstarted: Vec<Arc<Task>> = nodes
            .flat_map(|node| {
                state
                    .tasks_on(node.id)
                    .filter(move |task| may_reassign(state, node, task))
            })
            .filter(|task| !self.groups.contains_key(&task.service))
            .cloned()
            .collect();

        let mut copies = Vec::new();
        for task in unstarted {
            let mut copy = Task {
                id: draft.new_task_id(rng),
                node: None,
                attachments: Vec::new(),
                status: TaskStatus::default(),
                ..Task::clone(&task)
            };
            self.try_to_allocate(draft, &mut copy);
            if copy.status.state == TaskState::Pending {
                self.try_to_assign(draft, &mut copy, placers, rng);
            }

            let is_better = copy
                .node
                .is_some_and(|node| !self.index.sick_nodes().contains(&node));
            if is_better && self.push(draft, Change::RemoveTask { id: task.id }) {
                copies.push(copy);
            } else {
                self.index.remove_task(copy.id);
            }
        }
        copies
    }
}

/// The node may start the task before it learns of the removal, so that must be harmless.
fn may_reassign(state: &State, node: &Node, task: &Task) -> bool {
    let Some(spec) = state.service(&task.service).map(|service| &service.spec) else {
        return false;
    };

    let is_server =
        task.spec.restart.condition == RestartCondition::Any || !task.extensions.routes.is_empty();
    let writes_data = task
        .spec
        .container
        .mounts
        .iter()
        .any(|mount| !mount.read_only && one_off::is_lasting(mount));
    let is_bound = matches!(task.slot, TaskSlot::Node(_))
        || !task.extensions.volumes.is_empty()
        || task.extensions.relieves.is_some()
        || spec.extensions.single_writer
        || spec.is_one_off();

    node.status.state == NodeState::Ready
        && task.desired.wants_run()
        && task.status.state < TaskState::Starting
        && is_server
        && !spec.mode.is_job()
        && !writes_data
        && !is_bound
}

//! Handles the tasks of nodes that changed or have been down for a long time.

use std::time::Duration;

use shoal_raft_store::Change;
use shoal_types::{
    Desired, NodeId, TaskId, TaskState, TaskStatus, Timestamp,
    object::{AttachmentRequest, ContainerAttachment, Node, NodeState},
    spec::ServiceMode,
};

use super::Planner;
use crate::{draft::Draft, orchestrate, volumes};

/// The tasks of a node that has been down this long are orphaned: it is not expected to report on them again.
const ORPHAN_AFTER: Duration = Duration::from_hours(24);

impl Planner {
    /// Rejects the tasks that changed nodes may not keep, and queues the affected services.
    pub(super) fn plan_nodes(&mut self, draft: &mut Draft) {
        let due: Vec<NodeId> = self
            .down
            .iter()
            .filter(|(_, since)| draft.now >= self.orphans_at(**since))
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            self.down.remove(&id);
            self.processed.1.insert(id);
            self.orphan_tasks(draft, id);
        }
        let touched = std::mem::take(&mut self.nodes);
        if touched.is_empty() {
            return;
        }
        for id in touched {
            self.processed.1.insert(id);
            self.rebalancer
                .nodes
                .note(id, draft.state.node(&id).map(AsRef::as_ref), draft.now);
            let tasks = draft.state.tasks_on(id);
            self.services.extend(tasks.map(|task| task.service));
            let Some(node) = draft.state.node(&id).cloned() else {
                self.down.remove(&id);
                continue;
            };
            self.attach_containers(draft, &node);
            if node.status.state == NodeState::Down {
                if self.down.insert(id, node.status.since) == Some(node.status.since) {
                    continue;
                }
            } else {
                self.down.remove(&id);
            }
            self.reject_tasks(draft, &node);
        }
        self.rebalancer.examine_all(&draft.state);
        let global = draft.state.services().filter(|service| {
            matches!(
                service.spec.mode,
                ServiceMode::Global | ServiceMode::GlobalJob
            )
        });
        self.services.extend(global.map(|service| service.id));
    }

    /// Allocates cluster network addresses to the standalone containers that the node reports.
    fn attach_containers(&mut self, draft: &mut Draft, node: &Node) {
        let requests = node.description.containers.iter();
        let attach = |request: &AttachmentRequest| ContainerAttachment {
            wish: request.clone(),
            given: self
                .allocator
                .container(&draft.state, node, request)
                .map_err(|error| error.to_string()),
        };
        let containers: Vec<ContainerAttachment> = requests.map(attach).collect();
        if containers != node.containers {
            let id = node.id;
            self.push(draft, Change::SetNodeContainers { id, containers });
        }
    }

    /// Returns when the tasks of a node that has been down since `down` are orphaned. Clock jumps
    /// and clock differences between leaders do not shorten the delay.
    pub(super) fn orphans_at(&self, down: Timestamp) -> Timestamp {
        let seen = self.clock_stable_since.map_or(down, |even| even.max(down));
        seen.after(ORPHAN_AFTER)
    }

    pub(super) fn reject_tasks(&mut self, draft: &mut Draft, node: &Node) {
        for id in orchestrate::enforce(&draft.state, node) {
            let task = draft.state.task(&id);
            let drains = node.status.state != NodeState::Down
                && task.is_some_and(|task| {
                    task.status.state == TaskState::Running && !task.extensions.routes.is_empty()
                });
            if drains || task.is_some_and(|task| volumes::is_fenced(&draft.state, task)) {
                // A rejected task counts as ended, and loses its addresses, while its container still runs.
                let desired = Desired::Shutdown;
                self.push(draft, Change::SetTaskDesired { id, desired });
                continue;
            }
            let status = TaskStatus {
                state: TaskState::Rejected,
                at: draft.now,
                message: orchestrate::REJECTED.into(),
                err: orchestrate::REASON.to_owned(),
                ..TaskStatus::default()
            };
            self.set_status(draft, id, status);
        }
    }

    pub(super) fn orphan_tasks(&mut self, draft: &mut Draft, node: NodeId) {
        let running: Vec<TaskId> = draft
            .state
            .tasks_on(node)
            .filter(|task| !task.status.state.is_terminal())
            .filter(|task| !volumes::is_fenced(&draft.state, task))
            .map(|task| task.id)
            .collect();
        for id in running {
            let status = TaskStatus {
                state: TaskState::Orphaned,
                at: draft.now,
                err: format!("node {node} has been down for 24 hours"),
                ..TaskStatus::default()
            };
            self.set_status(draft, id, status);
        }
    }

    pub(super) fn set_status(&mut self, draft: &mut Draft, id: TaskId, mut status: TaskStatus) {
        if let Some(task) = draft.state.task(&id) {
            self.services.insert(task.service);
            status.container.clone_from(&task.status.container);
        }
        self.push(
            draft,
            Change::SetTaskStatus {
                id,
                reporter: None,
                status,
            },
        );
    }
}

//! Keeps the tasks of a node that is down, for as long as nothing takes their place.
//!
//! Such a task gets a successor as usual, whose status explains why it waits. The task is told to
//! stop when the successor gets a node. If its own node returns first, the successor is deleted.

use shoal_raft_store::{Change, State};
use shoal_types::{
    Desired, NodeCause, NodeId, TaskState,
    object::{NodeState, Task},
    spec::Availability,
};

use super::{dirty::is_dirty, view::ServiceView};
use crate::{projects::stacks::is_down, volumes};

/// Returns whether the task's node is down, and the task could continue if that node returned.
pub(super) fn may_return(view: &ServiceView<'_>, task: &Task) -> bool {
    let is_silent = view.node_of(task).is_some_and(|node| {
        node.status.state == NodeState::Down
            && node.spec.availability != Availability::Drain
            && !matches!(
                node.status.cause(),
                Some(NodeCause::ShutDown | NodeCause::Left)
            )
    });

    is_silent
        && task.desired == Desired::Running
        && task.status.state == TaskState::Running
        && !view.service.spec.is_one_off()
        && !is_dirty(view, task)
        && !view.is_evicted(task)
        && !view.is_away_from_group(task)
        && !volumes::has_lost_home(view.state, task)
}

/// Returns the desired state that clients see. They take a running task that should run for an
/// available one, so a kept task and its successor look as they would in Swarm.
pub fn shown_desired(state: &State, task: &Task) -> Desired {
    let is_kept = |task: &Task| {
        task.desired == Desired::Running && task.node.is_some_and(|node| is_down(state, node))
    };
    let slot = || state.tasks_in_slot(task.service, &task.slot);

    if is_kept(task) {
        Desired::Shutdown
    } else if task.desired == Desired::Ready
        && task.node.is_none()
        && !task.is_single_writer()
        && slot().any(|other| is_kept(other))
    {
        Desired::Running
    } else {
        task.desired
    }
}

/// Returns the changes that end the kept tasks of a node that returns without its containers. They
/// would otherwise count as available until the node reports them, and then as failures.
pub(crate) fn end_after_reboot(state: &State, node: NodeId) -> Vec<Change> {
    let kept = state
        .tasks_on(node)
        .filter(|task| task.desired == Desired::Running && task.status.state == TaskState::Running);
    kept.map(|task| Change::SetTaskDesired {
        id: task.id,
        desired: Desired::Shutdown,
    })
    .collect()
}

//! Decides which stateless task should move to which node, and how.

use std::sync::Arc;

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId, TaskState, Timestamp,
    behavior::Behavior,
    object::{Node, Service, Task, kind},
    spec::{NodeSpec, RestartCondition, stack_of},
};

use crate::{
    orchestrate::relief,
    projects::deployments::{self, facts},
    schedule::{NodeIndex, Spread, is_healthy, share::Share},
};

/// How long a node gets no further tasks after a moved one has failed there.
const FAILURE_PAUSE: std::time::Duration = std::time::Duration::from_mins(30);

/// How the tasks of a service change their node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mobility {
    /// The new task starts before the old one stops.
    pub(crate) overlaps: bool,
    /// The move loses no request, so it needs no consent.
    pub(crate) is_automatic: bool,
}

fn behavior<'a>(state: &'a State, service: &Service) -> Option<&'a Behavior> {
    let facts = facts::of(state, stack_of(&service.spec.labels)?)?;
    Some(&facts.services.get(&service.spec.name)?.behavior)
}

/// Returns whether the tasks were seen to write files outside volumes, which a move would discard.
pub(crate) fn has_local_data(state: &State, service: &Service) -> bool {
    behavior(state, service).is_some_and(|seen| seen.has_local_data == Some(true))
}

/// Returns `None` if a move could lose data.
pub(crate) fn mobility(state: &State, service: &Service) -> Option<Mobility> {
    let (spec, seen) = (&service.spec, behavior(state, service));
    if has_local_data(state, service) || !relief::is_stateless(state, service) {
        return None;
    }

    // A single task without clients outside the project may be a scheduler or a queue.
    let is_public = !spec.extensions.routes.is_empty() || !spec.endpoint.ports.is_empty();
    let overlaps =
        (is_public || service.replicas() > Some(1)) && relief::is_movable(state, service);

    // With another restart policy, the task may be a long import, which must not start again.
    let is_worker = !is_public
        && seen.is_some_and(|seen| seen.listens == Some(false))
        && spec.task.restart.condition == RestartCondition::Any;
    let is_known =
        seen.is_some_and(|seen| seen.has_local_data.is_some()) || service.replicas() > Some(1);
    Some(Mobility {
        overlaps,
        is_automatic: is_known && (overlaps || is_worker),
    })
}

fn shares(index: &NodeIndex) -> impl Iterator<Item = Share> + Clone {
    let healthy = index.nodes().filter(|info| is_healthy(&info.node));
    healthy.map(|info| index.share(info.node.id))
}

/// Returns whether any move could improve the balance. This reads no task.
pub(crate) fn is_uneven(index: &NodeIndex) -> bool {
    let fullest = shares(index).max_by_key(|share| share.load(0));
    let emptiest = shares(index).min_by_key(|share| share.load(1));
    fullest
        .zip(emptiest)
        .is_some_and(|(from, to)| from.should_give(to, 1))
}

/// Returns the tasks of `service` that are ready for a move.
pub(crate) fn candidates<'a>(
    state: &'a State,
    service: &Service,
    now: Timestamp,
) -> Vec<&'a Arc<Task>> {
    let replicas = relief::settled_replicas(state, service).filter(|replicas| {
        replicas.iter().all(|task| {
            task.desired == Desired::Running
                && task.status.state == TaskState::Running
                && task.status.err.is_empty()
        })
    });

    let mut tasks = replicas.unwrap_or_default();
    tasks.retain(|task| relief::may_move(state, service, task, now));
    tasks
}

/// Returns the node to which `task` should move, if its own has more than its share.
pub(crate) fn target(
    state: &State,
    index: &NodeIndex,
    (service, task): (&Service, &Task),
    now: Timestamp,
    is_stable: impl Fn(&Node) -> bool,
) -> Option<NodeId> {
    let from = &index.get(task.node?)?.node;
    let share = index.share(from.id);
    if !is_healthy(from) || share.load(0) <= Share::total(shares(index)).load(0) {
        return None;
    }

    let spread = Spread::new(index, service, task);
    let best = spread.targets().into_iter().find(|to| {
        share.should_give(index.share(to.id), 1)
            && spread.permits(from, to)
            && reaches(to, from)
            && !is_barred(index, to.id, now)
            && to.description.extensions.host_faults.is_empty()
            && !has_failed_on(state, service, to)
            && is_stable(to)
    });
    best.map(|node| node.id)
}

/// The task works where it is, so a node on which its spec has crashed is not worth a try. A task
/// that a reboot has ended has no container.
pub(super) fn has_failed_on(state: &State, service: &Service, node: &Node) -> bool {
    let crashes = state.tasks_of(service.id).filter(|task| {
        task.node == Some(node.id)
            && task.spec_version == service.spec_version
            && task.status.has_failed()
            && task.status.container.is_some()
    });
    crashes
        .enumerate()
        .any(|(earlier, task)| earlier > 0 || task.extensions.relieves.is_some())
}

/// Returns whether the containers on `node` can reach those on `peer`.
pub(crate) fn reaches(node: &Node, peer: &Node) -> bool {
    let silent = &node.description.extensions.silent_peers;
    peer.description
        .data_addr
        .is_none_or(|addr| !silent.contains(&addr))
}

/// Returns the scheduler's index, with the stateless services marked.
pub(crate) fn index(state: &State) -> NodeIndex {
    let mut index = NodeIndex::new(state);
    for service in state.services() {
        index.set_stateless(service.id, relief::is_stateless(state, service));
    }
    index
}

/// Returns why the leader makes no move for the balance at the moment.
pub(crate) fn pause(state: &State, now: Timestamp) -> Option<&'static str> {
    let mut leases = state.list::<kind::Lease>();
    if leases.any(|lease| deployments::is_running(state, &lease.name, now)) {
        return Some("a project is being changed");
    }

    let is_rebooting = state
        .nodes()
        .any(|node| node.spec.labels.contains_key(NodeSpec::REBOOTING_LABEL));
    is_rebooting.then_some("\"shoal node reboot\" has not finished")
}

pub(super) fn is_barred(index: &NodeIndex, node: NodeId, now: Timestamp) -> bool {
    let failure = index.get(node).and_then(|info| info.failed_move);
    failure.is_some_and(|at| now.since(at) < FAILURE_PAUSE)
}

//! Keeps tasks from writing to a volume at the wrong time: beside their predecessor, during a move, or to a former home.

use std::sync::Arc;

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId,
    database::allows_many_writers,
    object::{NodeDescription, NodeState, Service, Task, Volume},
};

use super::{
    guests::exclusion,
    servers::{Server, writes_to_file_server},
};
use crate::volumes::{
    copies::{outage, outdated::superseded, split},
    mounts,
    nodes::{copy_on, is_lost, node_name},
    restore::operations,
    users::tasks_using,
};

/// Returns the task's volumes whose home is the task's node.
fn volumes_at_home<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = &'a Arc<Volume>> {
    let volumes = mounts::names(task).filter_map(move |name| state.volume(&name));
    volumes.filter(move |volume| task.node.is_some() && volume.body.home == task.node)
}

/// Returns whether the task must stop, because its volume has another home now or is about to get one.
pub(crate) fn is_evicted(state: &State, task: &Task) -> bool {
    let Some(node) = task.node else { return false };
    let has_lost_claim = task.extensions.volumes.iter().any(|claim| {
        let volume = state.volume(&claim.name);
        volume.is_some_and(|volume| !volume.body.admits(node, claim))
    });
    has_lost_claim
        || operations::evicts(state, task, node)
        || exclusion(state, task).is_some()
        || obstructed_move(state, task, node).is_some()
        || followed_volumes(state, task).any(|volume| superseded(state, volume).is_some())
        || split::is_gathered_away(state, task)
}

/// Returns whether a volume of the task was released or has another home. Unlike [`is_evicted`],
/// this covers the volumes that were claimed after the task started.
pub(crate) fn has_lost_home(state: &State, task: &Task) -> bool {
    let mut volumes = mounts::used(task).filter_map(|name| state.volume(&name));
    volumes.any(|volume| volume.body.home != task.node) && follows_homes(state, task)
}

/// Returns whether `state` records every copy that a connecting node reports as sent away.
///
/// Otherwise the state may precede the move, and its tasks would start on the old copy. The node
/// cannot always tell: a power failure loses its newest set, and a restore raises the generation.
pub fn knows_sent_copies(state: &State, node: NodeId, reported: &NodeDescription) -> bool {
    let copies = reported.extensions.volumes.iter();
    copies
        .filter(|(_, copy)| copy.was_sent)
        .all(|(name, copy)| {
            let stored = state.node(&node).and_then(|node| copy_on(node, name));
            stored.is_some_and(|stored| stored.was_sent && stored.epoch == copy.epoch)
        })
}

fn follows_homes(state: &State, task: &Task) -> bool {
    let service = state.service(&task.service);
    service.is_some_and(|service| mounts::follows_homes(state, &service.spec))
}

/// Returns the volumes on the task's node that it has claimed, or that were claimed after it started.
fn followed_volumes<'a>(state: &'a State, task: &'a Task) -> impl Iterator<Item = &'a Arc<Volume>> {
    volumes_at_home(state, task)
        .filter(move |_| !task.extensions.volumes.is_empty() || follows_homes(state, task))
}

/// Returns why the task cannot run on `node` during the final pass of a move. This includes global
/// tasks, and tasks that use the empty copy which the target replaces.
pub(crate) fn obstructed_move(state: &State, task: &Task, node: NodeId) -> Option<String> {
    let mut names = mounts::used(task).chain(mounts::shared_names(task));
    names.find_map(|name| {
        let body = &state.volume(&name)?.body;
        let moving = body.moving.filter(|_| body.is_frozen())?;
        ([moving.from, moving.to].contains(&node) && follows_homes(state, task))
            .then(|| outage::moving(&name, &node_name(state, moving.to)))
    })
}

/// Returns whether a volume of the task is moving. Such a task may stay on a drained node until it is evicted.
pub(crate) fn is_moving_out(state: &State, task: &Task) -> bool {
    followed_volumes(state, task).any(|volume| volume.body.moving.is_some())
}

/// Returns whether the service is a project's single replica on a file server. Such a program
/// expects no second writer, and a node that is only cut off would keep one running.
fn is_lone_writer(service: &Service) -> bool {
    let spec = &service.spec;
    spec.extensions.compose
        && service.replicas() == Some(1)
        && !allows_many_writers(&spec.labels)
        && writes_to_file_server(&spec.task.container)
}

/// Returns whether only the task's node may declare that the task has ended, because a successor relies on that.
pub(crate) fn is_fenced(state: &State, task: &Task) -> bool {
    let is_single =
        |service: &Arc<Service>| service.spec.extensions.single_writer || is_lone_writer(service);
    // A removed service may be created again.
    let was_single = || {
        task.is_single_writer()
            || state
                .service_named(&task.service_name)
                .is_some_and(is_single)
    };
    state
        .service(&task.service)
        .map_or_else(was_single, is_single)
        || (!task.extensions.volumes.is_empty() && volumes_at_home(state, task).next().is_some())
        || Server::of(state, task).is_some()
}

/// Returns a stopping task of the same slot that still uses the volume on `home`. It may belong to a removed service of
/// the same name. A task that is only prepared does not wait for its own service, because the orchestrator starts it.
pub(crate) fn stopping_predecessor<'a>(
    state: &'a State,
    task: &Task,
    home: NodeId,
    name: &'a str,
) -> Option<&'a Arc<Task>> {
    tasks_using(state, home, name).find(|other| is_stopping_before(other, task))
}

/// Returns whether `other` is such a predecessor of `task`, whatever it mounts.
pub(crate) fn is_stopping_before(other: &Task, task: &Task) -> bool {
    !other.desired.wants_run()
        && !other.status.state.is_terminal()
        && other.slot == task.slot
        && other.service_name == task.service_name
        && (task.desired != Desired::Ready || other.service != task.service)
}

/// Returns whether `other` may be writing to the task's data, and either is a one-off command.
fn is_rival(task: &Task, other: &Task) -> bool {
    let is_related = match (
        &task.spec.extensions.one_off,
        &other.spec.extensions.one_off,
    ) {
        (None, None) => false,
        (Some(own), None) => own.service_name == other.service_name,
        (None, Some(theirs)) => {
            other.is_single_writer() && theirs.service_name == task.service_name
        }
        (Some(own), Some(theirs)) => {
            other.is_single_writer() && own.service_name == theirs.service_name
        }
    };
    is_related && other.id != task.id && other.node.is_some() && !other.status.state.is_terminal()
}

/// Describes `task` if it may still be running on a node that is down.
fn unreachable_writer(state: &State, task: &Task) -> Option<String> {
    let node = state.node(&task.node?)?;
    let name = node_name(state, node.id);
    (node.status.state == NodeState::Down && !task.status.state.is_terminal()).then(|| {
        format!(
            "its predecessor may still be running on {name}, which is down. \
             If that machine is off: shoal node rm --force {name}"
        )
    })
}

/// Returns why a task of a service with a single writer cannot be assigned yet. Its predecessors include all tasks of a
/// removed service of the same name.
pub(crate) fn unconfirmed_writer(state: &State, task: &Task) -> Option<String> {
    let service = state.service(&task.service)?;
    if !service.spec.extensions.single_writer {
        if !is_lone_writer(service) {
            return None;
        }
        // Its one-off commands and its start-first updates may still overlap with it.
        let mut others = state.tasks_of(service.id);
        return others.find_map(|other| unreachable_writer(state, other));
    }
    if let Some(other) = state.tasks().find(|other| is_rival(task, other)) {
        return Some(format!(
            "its data allows only one writer, and {} is still running",
            other.service_name
        ));
    }

    let own = state.tasks_in_slot(service.id, &task.slot);
    let own = own.filter(|other| {
        !other.desired.wants_run() || other.node.is_some_and(|node| is_lost(state, node))
    });
    let former = state.tasks().filter(|other| {
        other.service_name == task.service_name && state.service(&other.service).is_none()
    });
    let mut stopping = own
        .chain(former)
        .filter(|other| !other.status.state.is_terminal());
    stopping.find_map(|other| {
        if let Some(reason) = unreachable_writer(state, other) {
            return Some(reason);
        }
        let name = node_name(state, state.node(&other.node?)?.id);
        // The orchestrator starts a prepared task, but it considers only the tasks of one service.
        (task.desired != Desired::Ready || other.service != task.service)
            .then(|| format!("its predecessor is still stopping on {name}"))
    })
}

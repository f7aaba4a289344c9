//! Turns users' requests for a volume into changes.

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    NodeId, TaskState, Timestamp,
    object::{FirstUse, Node, NodeState, Volume, VolumeId, VolumeState},
};

use super::{
    fence::tasks_using,
    group::{Group, claim_epoch, copy_on, node_name},
    groups::{ServiceGroup, Survey},
    restore,
};
use crate::schedule::takes_new_tasks;

/// Why a request for a volume is refused. `node` is a node's name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VolumeError {
    #[error("volume {name} not found")]
    NotFound { name: String },
    #[error("node {id} not found")]
    NoSuchNode { id: NodeId },
    #[error(
        "volume {name} has no home; choose the node with the data: shoal volume home {name} NODE"
    )]
    NoHome { name: String },
    #[error("volume {name} is already on {node}")]
    AlreadyThere { name: String, node: String },
    #[error("volume {name} is moving to {node}; wait until the move has ended")]
    Moving { name: String, node: String },
    #[error(
        "volume {name} is on {node}, which is down or was removed; for the ways to continue, see: shoal status"
    )]
    HomeLost { name: String, node: String },
    #[error("node {node} accepts no tasks; choose a node that is ready and active")]
    Unavailable { node: String },
    #[error(
        "node {node} does not meet the constraints of service {service}, which uses the volume"
    )]
    Unsuitable { node: String, service: String },
    #[error(
        "node {node} has another volume named {name}, which is never overwritten; remove it there first: shoal volume rm {name}"
    )]
    Conflict { name: String, node: String },
    #[error(
        "volume {name} stays with the {path}; copy those files, and give the services that write to them the constraint node.hostname==NODE"
    )]
    Pinned { name: String, path: String },
    #[error("volume {name} cannot move while a service waits because {reason}")]
    Outdated { name: String, reason: String },
    #[error("node {node} has no volume named {name}, or it has mount options")]
    NotOnNode { name: String, node: String },
    #[error("volume {name} is being restored or converted; wait until that has ended")]
    Busy { name: String },
    #[error("volume {name} cannot be restored while a service waits because {reason}")]
    Undecided { name: String, reason: String },
    #[error(
        "volume {name} has mount options, so its data is not on a node; restore it under another name"
    )]
    HasOptions { name: String },
    #[error(
        "volume {name} has separate copies on several nodes; combine them first: shoal volume merge {name}"
    )]
    Split { name: String },
    #[error(
        "volume {name} is on {home}, but the restore needs it on {node}; restore it under another name, or move it first: shoal volume move {name} {node}"
    )]
    Elsewhere {
        name: String,
        home: String,
        node: String,
    },
    #[error("no node is ready and active, so volume {name} cannot be restored")]
    NoNode { name: String },
    #[error(
        "volume {name} is in use by service {service} on {node}; scale that service to 0 first"
    )]
    InUse {
        name: String,
        service: String,
        node: String,
    },
}

pub(super) fn existing_node(state: &State, id: NodeId) -> Result<&Node, VolumeError> {
    let node = state.node(&id).map(|node| &**node);
    node.ok_or(VolumeError::NoSuchNode { id })
}

/// Returns the changes that start moving a volume to `to`, with the other volumes of its tasks. A volume that is not
/// claimed yet gets a record with `new_id`.
pub fn move_volume(
    state: &State,
    name: &str,
    to: NodeId,
    new_id: VolumeId,
    now: Timestamp,
) -> Result<Vec<Change>, VolumeError> {
    let target = existing_node(state, to)?;
    let mut changes = Vec::new();
    let unclaimed;
    let volume: &Volume = if let Some(volume) = state.volume(name) {
        volume
    } else {
        let home = only_holder(state, name)?;
        changes = set_volume_home(state, name, home, new_id, now)?;
        let body = VolumeState::new(Some(home), claim_epoch(state, name, now), [].into(), now);
        unclaimed = Volume::new(new_id, name, body);
        &unclaimed
    };
    let services = ServiceGroup::of_volume(state, name).filter(|_| changes.is_empty());
    let group = match (&services, volume.body.home) {
        (Some(services), Some(home)) => services.cargo(state, home),
        _ => Group::of(state, volume),
    };
    let (name, node) = (name.to_owned(), node_name(state, to));
    let Some(from) = volume.body.home else {
        return Err(VolumeError::NoHome { name });
    };
    for volume in &group.volumes {
        check_at_rest(state, volume)?;
    }
    if from == to {
        return Err(VolumeError::AlreadyThere { name, node });
    }
    if is_lost(state, from) {
        let node = node_name(state, from);
        return Err(VolumeError::HomeLost { name, node });
    }
    if !takes_new_tasks(target) {
        return Err(VolumeError::Unavailable { node });
    }
    if let Some(user) = group.users.iter().find(|user| !user.request.suits(target)) {
        let service = user.service.spec.name.clone();
        return Err(VolumeError::Unsuitable { node, service });
    }
    if let Some(path) = services
        .as_ref()
        .and_then(|s| Survey::of(state, s).pin_against(to))
    {
        return Err(VolumeError::Pinned { name, path });
    }
    if let Some(reason) = group
        .volumes
        .iter()
        .find_map(|v| restore::outdated(state, v))
    {
        return Err(VolumeError::Outdated { name, reason });
    }
    if let Some(other) = group.conflict_on(target) {
        let name = other.name.clone();
        return Err(VolumeError::Conflict { name, node });
    }
    changes.push(Change::Volume(VolumeChange::StartMove {
        names: group.names(),
        moving: group.new_move(from, to, true),
    }));
    Ok(changes)
}

fn only_holder(state: &State, name: &str) -> Result<NodeId, VolumeError> {
    let mut holders = state.volume_copies(name).map(|(node, _)| node.id);
    let name = name.to_owned();
    match (holders.next(), holders.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(VolumeError::NoHome { name }),
        (None, _) => Err(VolumeError::NotFound { name }),
    }
}

pub(super) fn is_lost(state: &State, node: NodeId) -> bool {
    let node = state.node(&node);
    node.is_none_or(|node| node.status.state == NodeState::Down)
}

pub(super) fn check_at_rest(state: &State, volume: &Volume) -> Result<(), VolumeError> {
    // An operation on a lost node may never end, so a user can override it.
    let operation = volume.extensions.operation.as_deref();
    if operation.is_some_and(|operation| !is_lost(state, operation.node)) {
        let name = volume.name.clone();
        return Err(VolumeError::Busy { name });
    }

    volume.body.moving.map_or(Ok(()), |moving| {
        Err(VolumeError::Moving {
            name: volume.name.clone(),
            node: node_name(state, moving.to),
        })
    })
}

/// Returns the changes that declare the copy on `home` to be the current data. Tasks that use another copy are replaced,
/// and all other copies are kept.
pub fn set_volume_home(
    state: &State,
    name: &str,
    home: NodeId,
    new_id: VolumeId,
    now: Timestamp,
) -> Result<Vec<Change>, VolumeError> {
    let copy = copy_on(existing_node(state, home)?, name).filter(|copy| !copy.has_options);
    let Some(copy) = copy else {
        let (name, node) = (name.to_owned(), node_name(state, home));
        return Err(VolumeError::NotOnNode { name, node });
    };
    let volume = state.volume(name);
    if let Some(volume) = volume {
        check_at_rest(state, volume)?;
        let is_current =
            copy.epoch == volume.body.epoch || volume.body.first_use() == FirstUse::Adopt;
        if volume.body.home == Some(home)
            && is_current
            && !volume.extensions.awaits_restore
            && restore::outdated(state, volume).is_none()
        {
            return Ok(Vec::new());
        }
    }
    Ok(vec![Change::Volume(VolumeChange::Claim {
        id: new_id,
        name: name.to_owned(),
        previous: volume.map(|volume| volume.body.epoch),
        epoch: claim_epoch(state, name, now),
        home,
        user: None,
    })])
}

/// Returns the changes that let the next task start without the volume's data. No copy is deleted.
pub fn release_volume(state: &State, name: &str) -> Result<Vec<Change>, VolumeError> {
    let name = name.to_owned();
    let Some(volume) = state.volume(&name) else {
        return Err(VolumeError::NotFound { name });
    };
    check_at_rest(state, volume)?;
    let epoch = volume.body.epoch;
    let Some(home) = volume.body.home else {
        let release = Change::Volume(VolumeChange::Release { name, epoch });
        let is_needed = volume.extensions.awaits_restore;
        return Ok(is_needed.then_some(release).into_iter().collect());
    };
    let running = tasks_using(state, home, &volume.name)
        .find(|task| task.desired.wants_run() && task.status.state == TaskState::Running);
    if let Some(task) = running.filter(|_| !is_lost(state, home)) {
        return Err(VolumeError::InUse {
            name,
            service: task.service_name.clone(),
            node: node_name(state, home),
        });
    }
    Ok(vec![Change::Volume(VolumeChange::Release { name, epoch })])
}

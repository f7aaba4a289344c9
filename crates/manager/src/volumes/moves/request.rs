//! Turns `volume move` into changes.

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    NodeId, Timestamp, host_path,
    object::{Volume, VolumeId, VolumeState},
};

use crate::{
    schedule::takes_new_tasks,
    volumes::{
        copies::survey::Survey,
        error::VolumeError,
        homes::request::set_volume_home,
        lifecycle::{self, Action, claim_epoch},
        nodes::{existing_node, is_lost, node_name},
        sets::{self, host_paths::describe, members::ServiceGroup},
    },
};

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
    let group = sets::of_group(state, volume, services.as_ref());
    let (name, node) = (name.to_owned(), node_name(state, to));
    if host_path::is_reserved(&name) {
        let path = describe(
            volume
                .extensions
                .host_path
                .as_deref()
                .unwrap_or_else(|| name.as_ref()),
        );
        return Err(VolumeError::Pinned { name, path });
    }
    let Some(from) = volume.body.home else {
        return Err(VolumeError::NoHome { name });
    };
    for volume in &group.volumes {
        lifecycle::check(state, volume, Action::Move, now)?;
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
    // The source must mark its copy as sent. Otherwise the move stops a task that cannot start again.
    let mut faults = existing_node(state, from)?
        .description
        .extensions
        .faults
        .iter();
    if let Some(fault) = faults.find(|fault| fault.kind.prevents_writes()) {
        let (node, fault) = (node_name(state, from), fault.message.clone());
        return Err(VolumeError::Sick { node, fault });
    }
    // Data may still leave a node that is sick itself.
    if let Some(fault) = target.sickness()
        && !existing_node(state, from)?.is_sick()
    {
        let fault = fault.to_owned();
        return Err(VolumeError::Sick { node, fault });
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

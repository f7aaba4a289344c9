//! Turns `volume home` and `volume release` into changes.

use shoal_raft_store::{Change, State, VolumeChange};
use shoal_types::{
    NodeId, TaskState, Timestamp,
    object::{FirstUse, VolumeId},
};

use crate::volumes::{
    copies::outdated::outdated,
    error::VolumeError,
    lifecycle::{self, Action, claim_epoch},
    nodes::{copy_on, existing_node, is_lost, node_name},
    users::tasks_using,
};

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
        lifecycle::check(state, volume, Action::Home, now)?;
        let is_current =
            copy.epoch == volume.body.epoch || volume.body.first_use() == FirstUse::Adopt;
        if volume.body.home == Some(home)
            && is_current
            && !volume.extensions.awaits_restore
            && outdated(state, volume).is_none()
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
    lifecycle::check(state, volume, Action::Release, state.clock())?;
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

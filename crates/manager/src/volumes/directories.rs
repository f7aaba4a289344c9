//! Finds the volumes that stand for [saved host directories](shoal_types::host_path).
//!
//! The users of such a record are the services for which the directory is saved. A record without
//! users remains for its snapshots and backups, until a user removes the volume.

use std::{collections::BTreeMap, path::Path};

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    host_path::{self, DIRECTORY_LABEL, SavedDirectory},
    object::{Service, Task, Volume},
    spec::{STACK_LABEL, stack_of},
};

use super::{error::VolumeError, mounts, users::recorded_services};
use crate::coverage::rules::{has_target, saved_paths, written_paths};

pub(crate) fn all(state: &State) -> impl Iterator<Item = (&Volume, &Path)> {
    state
        .directory_volumes()
        .filter_map(|volume| Some((&**volume, volume.extensions.host_path.as_deref()?)))
}

pub(crate) fn of_service<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (&'a Volume, &'a Path)> {
    all(state).filter(|(volume, _)| volume.body.users.contains_key(&service.spec.name))
}

pub(crate) fn saved_on(state: &State, node: NodeId) -> impl Iterator<Item = (&Volume, &Path)> {
    all(state).filter(move |(volume, _)| {
        volume.body.home == Some(node)
            && !volume.body.users.is_empty()
            && !volume.extensions.awaits_restore
    })
}

/// Returns whether the home has found something other than a directory at the volume's path.
pub(crate) fn is_file(state: &State, volume: &Volume) -> bool {
    mounts::is_remote(state, &volume.name)
}

/// Returns the directory that is saved for a written path. Nested paths share one only within a
/// stack, so that restoring a project leaves the others as they are.
pub(crate) fn outermost<'a>(
    state: &'a State,
    service: &'a Service,
    path: &Path,
) -> Option<&'a Path> {
    let siblings = stack_of(&service.spec.labels)
        .into_iter()
        .flat_map(|stack| state.services_in_stack(stack));
    let services = siblings.map(|sibling| &**sibling).chain([service]);
    services
        .flat_map(|own| saved_paths(state, own))
        .filter(|above| path.starts_with(above))
        .min()
}

/// Returns the volumes whose directories the task would use on their nodes.
pub(crate) fn reached_by(state: &State, task: &Task) -> Vec<String> {
    let sources = task
        .spec
        .container
        .mounts
        .iter()
        .filter_map(|mount| host_path::of_mount(&mount.kind));
    let reached = sources
        .flat_map(|source| all(state).filter(move |(_, path)| host_path::reaches(source, path)));
    reached
        .filter(|(volume, _)| {
            let node = task.meant_node();
            node.is_none() || node == volume.body.home || node == volume.destination()
        })
        .map(|(volume, _)| volume.name.clone())
        .collect()
}

/// Returns the node of a single task's directory. Outside of groups, nothing else leads the task
/// back to it after a restore.
pub(crate) fn preferred_node(state: &State, service: &Service) -> Option<NodeId> {
    if !mounts::is_single(service.spec.mode) || saved_paths(state, service).is_empty() {
        return None;
    }
    let (newest, _) = of_service(state, service).max_by_key(|(volume, _)| volume.body.since)?;
    newest.body.home
}

/// Returns the volumes that `node` must keep for its directories.
pub(crate) fn assigned(state: &State, node: NodeId) -> BTreeMap<String, SavedDirectory> {
    let assigned = saved_on(state, node).map(|(volume, path)| {
        let (epoch, labels) = (volume.body.epoch, labels(state, volume, path));
        (volume.name.clone(), SavedDirectory { epoch, labels })
    });
    assigned.collect()
}

/// Returns the labels that tell a node the directory, and the stack whose removal ends the volume.
pub(crate) fn labels(state: &State, volume: &Volume, path: &Path) -> BTreeMap<String, String> {
    let stack = recorded_services(state, volume)
        .filter_map(|service| stack_of(&service.spec.labels))
        .find(|stack| volume.name.starts_with(&format!("{stack}_")));

    let mut labels = BTreeMap::from([(DIRECTORY_LABEL.to_owned(), path.display().to_string())]);
    labels.extend(stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())));
    labels
}

/// Refuses a restore without a known directory, or into the directory of another volume.
pub(crate) fn check_restore(state: &State, name: &str, node: NodeId) -> Result<(), VolumeError> {
    if !host_path::is_reserved(name) {
        return Ok(());
    }

    let name = name.to_owned();
    let Some(path) = state
        .volume(&name)
        .and_then(|own| own.extensions.host_path.as_deref())
    else {
        return Err(VolumeError::UnknownDirectory { name });
    };
    if let Some(other) = foreign_content(state, &name, path, node) {
        return Err(VolumeError::ForeignContent { name, other });
    }

    let rival = all(state).find(|(other, own)| {
        let is_saved = !other.extensions.awaits_restore && !other.body.users.is_empty();
        other.name != name
            && *own == path
            && other.destination() == Some(node)
            && (is_saved || other.extensions.operation.is_some())
    });
    rival.map_or(Ok(()), |(other, _)| {
        let other = other.name.clone();
        Err(VolumeError::SameDirectory { name, other })
    })
}

/// Names something inside the directory that its restore must not replace.
fn foreign_content(state: &State, name: &str, path: &Path, node: NodeId) -> Option<String> {
    if has_target(state, path) {
        return Some("the backup target".to_owned());
    }

    // A recovery restores the inner directories too.
    let own = state
        .volume(name)
        .filter(|own| !(own.extensions.awaits_restore && own.body.has_data))?;
    let foreign = state.services().find(|service| {
        let is_own = own.body.users.contains_key(&service.spec.name)
            || stack_of(&service.spec.labels)
                .is_some_and(|stack| name.starts_with(&format!("{stack}_")));
        !is_own
            && written_paths(&service.spec.task)
                .any(|inner| inner != path && inner.starts_with(path))
            && (state
                .tasks_of(service.id)
                .any(|task| task.node == Some(node))
                || of_service(state, service).any(|(volume, _)| volume.body.home == Some(node)))
    })?;
    Some(format!("the data of service {}", foreign.spec.name))
}

//! Checks and records the [host paths](HostPaths) of a project's tasks. The functions block.

use std::path::Path;

use shoal_engine::volumes::HostPaths;
use shoal_types::{Desired, ServiceId, host_path, object::Task, wire::Assignments};

/// Fails if a path has vanished since the task's service, or another one in `set`, has mounted it.
/// Removing those services therefore allows a new start, unless a disk is missing.
pub(crate) fn check(paths: &HostPaths, task: &Task, set: &Assignments) -> Result<(), String> {
    let services = current_services(task, set);
    for (path, _) in mounted_by(task) {
        if let Some(problem) = paths.find_problem(path, &services) {
            return Err(format!("the host path {} {problem}", path.display()));
        }
    }
    Ok(())
}

/// Records the paths of a task that has a container.
pub(crate) fn remember(paths: &HostPaths, task: &Task, set: &Assignments) {
    let services = current_services(task, set);
    for (path, read_only) in mounted_by(task) {
        if !(read_only && HostPaths::is_empty(path)) {
            paths.remember(path, task.service, &services);
        }
    }
}

/// Returns the host paths that may have a project's files, each with whether it is read-only.
pub(crate) fn mounted_by(task: &Task) -> impl Iterator<Item = (&Path, bool)> {
    let mounts = task
        .spec
        .container
        .mounts
        .iter()
        .filter(|_| task.extensions.compose);
    mounts
        .filter_map(|mount| Some((host_path::of_mount(&mount.kind)?, mount.read_only)))
        .filter(|(path, _)| host_path::is_data(path))
}

fn current_services(task: &Task, set: &Assignments) -> Vec<ServiceId> {
    let others = set
        .tasks
        .iter()
        .filter(|other| other.desired != Desired::Remove);
    others
        .map(|other| other.service)
        .chain([task.service])
        .collect()
}

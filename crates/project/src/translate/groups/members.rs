//! Examines the volumes and tasks of a project's groups.

use shoal_api_types::wire::DeployedGroup;
use shoal_types::project_files;

use crate::model::{desired::Desired, spec::mounts};

/// Returns whether the volume replaces a path of the project. Such a volume has its own plan line.
pub(crate) fn is_filled(desired: &Desired, volume: &str) -> bool {
    let named = desired
        .specs()
        .flat_map(mounts)
        .filter(|mount| mount.source == volume);
    let mut options = named.filter_map(|mount| mount.volume_options.as_ref());
    options.any(|options| options.labels.contains_key(project_files::PATH_LABEL))
}

/// Returns whether all of the group's tasks and existing data are on its node.
pub(crate) fn stays(group: &DeployedGroup) -> bool {
    let mut holders = group
        .volumes
        .iter()
        .chain(&group.paths)
        .flat_map(|data| &data.nodes);
    group.relocated.is_empty() && holders.all(|node| *node == group.node)
}

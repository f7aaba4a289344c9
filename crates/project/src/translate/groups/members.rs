//! Lists the services and mounts that decide a project's groups.

use shoal_api_types::wire::{DeployedGroup, Mount, ServiceSpec};
use shoal_types::project_files;

use crate::model::{desired::Desired, stack::Stack};

pub(crate) fn specs(desired: &Desired) -> impl Iterator<Item = &ServiceSpec> {
    desired.services.iter().map(|service| &service.spec)
}

pub(crate) fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template
        .container_spec
        .iter()
        .flat_map(|container| &container.mounts)
}

/// Returns a service's key in the Compose file.
pub(crate) fn key<'a>(stack: &Stack<'_>, name: &'a str) -> &'a str {
    name.strip_prefix(&stack.scope("")).unwrap_or(name)
}

/// Returns whether the volume replaces a path of the project. Such a volume has its own plan line.
pub(crate) fn is_filled(desired: &Desired, volume: &str) -> bool {
    let named = specs(desired)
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

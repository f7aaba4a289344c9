//! The mounts whose data stays on one node for good.

use std::{collections::BTreeSet, path::Path};

use shoal_raft_store::State;
pub(crate) use shoal_types::host_path::{is_data, overlap};
use shoal_types::{
    object::Service,
    spec::{Mount, MountKind, TaskSpec},
};

use crate::volumes::mounts::is_per_node;

/// A host path, or the name of a local volume that cannot move because it has options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HostPath<'a> {
    pub(crate) path: &'a Path,
    pub(crate) is_written: bool,
}

pub(crate) fn of(spec: &TaskSpec) -> impl Iterator<Item = HostPath<'_>> {
    spec.container.mounts.iter().filter_map(|mount| {
        Some(HostPath {
            path: source(mount)?,
            is_written: !mount.read_only,
        })
    })
}

pub(crate) fn writes_host_path(spec: &TaskSpec) -> bool {
    of(spec).any(|path| path.is_written)
}

/// Returns the host paths that the service mounts, unless it expects other files on each node.
pub fn bound_data_paths(state: &State, service: &Service) -> BTreeSet<String> {
    let spec = &service.spec;
    if !spec.extensions.compose || is_per_node(state, spec) {
        return BTreeSet::new();
    }

    let mounts = spec.task.container.mounts.iter();
    mounts
        .filter_map(source)
        .filter(|path| path.is_absolute())
        .map(|path| path.display().to_string())
        .collect()
}

fn source(mount: &Mount) -> Option<&Path> {
    let path = match &mount.kind {
        MountKind::Bind(bind) => bind.source.as_path(),
        MountKind::Volume {
            name,
            driver_options,
            ..
        } if !name.is_empty() => {
            let option = |key| driver_options.get(key).map_or("", String::as_str);
            let mut flags = option("o").split(',');
            if flags.any(|flag| matches!(flag, "bind" | "rbind")) {
                Path::new(driver_options.get("device")?)
            } else if !option("size").is_empty() || option("device").starts_with("/dev/") {
                Path::new(name)
            } else {
                return None;
            }
        }
        _other => return None,
    };
    is_data(path).then_some(path)
}

/// Names the path in a message.
pub(crate) fn describe(path: &Path) -> String {
    let kind = if path.is_absolute() {
        "host path"
    } else {
        "volume"
    };
    format!("{kind} {}", path.display())
}

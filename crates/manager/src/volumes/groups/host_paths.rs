//! The mounts whose data stays on one node for good.

use std::{collections::BTreeSet, path::Path};

use shoal_raft_store::State;
use shoal_types::{
    object::Service,
    spec::{Mount, MountKind, ServiceMode, TaskSpec, VolumePolicy},
};

/// Paths that describe the machine or lead to its services, with everything below them.
const SYSTEM_TREES: &[&str] = &[
    "/boot",
    "/dev",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/resolv.conf",
    "/etc/ssl/certs",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/tmp/.X11-unix",
    "/usr/bin",
    "/usr/lib/modules",
    "/usr/share/zoneinfo",
    "/var/lib/docker/containers",
    "/var/log/journal",
    "/var/run",
];
/// Directories that monitoring tools mount. Their subdirectories may hold data.
const SYSTEM_ROOTS: &[&str] = &["/", "/etc", "/usr", "/var", "/var/lib/docker", "/var/log"];
/// Disks are mounted here, although it is below `/run`.
const MEDIA: &str = "/run/media";

/// A host path, or the name of a local volume that cannot move because it has options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HostPath<'a> {
    pub(super) path: &'a Path,
    pub(super) is_written: bool,
}

pub(super) fn of(spec: &TaskSpec) -> impl Iterator<Item = HostPath<'_>> {
    spec.container.mounts.iter().filter_map(|mount| {
        Some(HostPath {
            path: source(mount)?,
            is_written: !mount.read_only,
        })
    })
}

pub(in crate::volumes) fn writes_host_path(spec: &TaskSpec) -> bool {
    of(spec).any(|path| path.is_written)
}

/// Returns the host paths that the service mounts, unless it expects other files on each node.
pub fn bound_data_paths(state: &State, service: &Service) -> BTreeSet<String> {
    let spec = &service.spec;
    if !spec.extensions.compose
        || matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob)
        || state.volume_policy(spec) == VolumePolicy::Any
    {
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

pub(crate) fn is_data(path: &Path) -> bool {
    let is_socket = path
        .extension()
        .is_some_and(|e| e == "sock" || e == "socket");
    let is_system = SYSTEM_ROOTS.iter().any(|root| path == Path::new(root))
        || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree));
    let is_template = path.to_string_lossy().contains("{{");
    !is_socket && !is_template && (!is_system || path.starts_with(MEDIA))
}

/// Returns whether one of the paths contains the other.
pub(super) fn overlap(a: &Path, b: &Path) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

/// Names the path in a message.
pub(super) fn describe(path: &Path) -> String {
    let kind = if path.is_absolute() {
        "host path"
    } else {
        "volume"
    };
    format!("{kind} {}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_files_and_sockets_are_not_data() {
        for path in [
            "/srv/db",
            "/etc/app",
            "/var/log/app",
            "/run/media/disk",
            "/devel",
        ] {
            assert!(is_data(Path::new(path)), "{path}");
        }
        for path in [
            "/",
            "/var/log/",
            "/dev/net/tun",
            "/etc/localtime",
            "/srv/a.sock",
        ] {
            assert!(!is_data(Path::new(path)), "{path}");
        }
    }
}

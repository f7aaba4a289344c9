//! The host paths that hold data, and the volumes that stand for the saved ones.
//!
//! A saved directory has a volume record, so backups, snapshots and restores refer to it by name.
//! No container can mount that name, and removing the volume leaves the directory as it is.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

pub use crate::labels::DATA_PATHS_LABEL;
use crate::{NodeId, spec::MountKind};

/// The volume label with the directory's path. Only the leader sets it on a reserved name.
pub const DIRECTORY_LABEL: &str = "shoal.host-path";
const MARK: &str = ".host-path-";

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

/// Returns whether the path may hold an application's data.
pub fn is_data(path: &Path) -> bool {
    let is_socket = path
        .extension()
        .is_some_and(|e| e == "sock" || e == "socket");
    let is_system = SYSTEM_ROOTS.iter().any(|root| path == Path::new(root))
        || SYSTEM_TREES.iter().any(|tree| path.starts_with(tree));
    let is_template = path.to_string_lossy().contains("{{");
    !is_socket && !is_template && (!is_system || path.starts_with(MEDIA))
}

/// Returns whether one of the paths contains the other.
pub fn overlap(a: &Path, b: &Path) -> bool {
    a.starts_with(b) || b.starts_with(a)
}

/// The volume that a node keeps for one of its directories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedDirectory {
    pub epoch: u64,
    pub labels: BTreeMap<String, String>,
}

/// Returns the host path of a bind mount, or of a volume with `o=bind`.
pub fn of_mount(kind: &MountKind) -> Option<&Path> {
    match kind {
        MountKind::Bind(bind) => Some(&bind.source),
        MountKind::Volume { driver_options, .. } => of_options(driver_options),
        _other => None,
    }
}

/// Returns the host path that a local volume with these options binds.
pub fn of_options(options: &BTreeMap<String, String>) -> Option<&Path> {
    let mut flags = options.get("o")?.split(',');
    let is_bind = flags.any(|flag| matches!(flag, "bind" | "rbind"));
    options.get("device").filter(|_| is_bind).map(Path::new)
}

/// Returns whether a container that mounts `source` counts as a user of the saved `directory`.
pub fn reaches(source: &Path, directory: &Path) -> bool {
    is_data(source) && overlap(source, directory)
}

/// Returns the paths in [`DATA_PATHS_LABEL`].
pub fn data_paths(labels: &BTreeMap<String, String>) -> Vec<PathBuf> {
    let label = labels.get(DATA_PATHS_LABEL);
    label
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

/// Returns the name of a directory's volume. `node` distinguishes the same path on further nodes.
/// Repositories have this name, so its derivation must never change.
pub fn volume_name(owner: &str, path: &Path, node: Option<NodeId>) -> String {
    let path: PathBuf = path.components().collect();
    let node = node.map(|node| node.to_string()).unwrap_or_default();
    let digest = Sha256::digest(format!("{node}{}", path.display()));
    let digest = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);

    let base = path.file_name().unwrap_or_default().to_string_lossy();
    let is_other = |c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c);
    let start = format!("{owner:.100}_{base:.40}").replace(is_other, "-");
    format!("{start}{MARK}{digest:08x}")
}

/// Returns whether `name` has the form of [`volume_name`], which no other volume may have.
pub fn is_reserved(name: &str) -> bool {
    name.rsplit_once(MARK).is_some_and(|(_, digest)| {
        digest.len() == 8 && digest.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_directory_has_the_same_reserved_name() {
        for path in ["/srv/my data", "/srv//my data/"] {
            let name = volume_name("shop", Path::new(path), None);
            assert_eq!(name, "shop_my-data.host-path-376fdd58");
            assert!(is_reserved(&name));
        }
        assert!(!is_reserved("shop.host-path-data"));
    }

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

//! The host paths that hold data.

use std::path::Path;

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

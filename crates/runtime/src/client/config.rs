//! The configuration of a runtime, and its validation.

use std::path::{Path, PathBuf};

use super::error::OpenError;
use crate::paths::Paths;
use crate::plan::StorageDriver;

/// The longest path a unix socket can have (unix(7)), without its final NUL.
const SOCKET_PATH_LIMIT: usize = 107;

/// The configuration of a runtime.
#[derive(Clone, Debug)]
pub struct RuntimeConfig {
    /// The directory for sockets, FIFOs and bundles. It must be empty after a reboot, like a tmpfs.
    pub exec_root: PathBuf,
    /// The directory for writable layers and logs.
    pub state_root: PathBuf,
    /// The executable that calls [`crate::supervisor_main`] when its first argument is `supervisor`.
    pub supervisor_exe: PathBuf,
    /// The name of the containers' parent cgroup. Each daemon on a host needs a different one.
    pub cgroup_parent: String,
    /// `None` selects overlayfs if it can be mounted in `state_root`, and `vfs` otherwise.
    pub storage_driver: Option<StorageDriver>,
}

pub(super) fn check(config: &RuntimeConfig, paths: &Paths) -> Result<(), OpenError> {
    let unusable = |path: &Path, reason| {
        Err(OpenError::Path {
            path: path.to_path_buf(),
            reason,
        })
    };
    for path in [
        &config.exec_root,
        &config.state_root,
        &config.supervisor_exe,
    ] {
        if !path.is_absolute() {
            return unusable(path, "it is not absolute");
        }
    }
    if paths.socket().as_os_str().len() > SOCKET_PATH_LIMIT {
        return unusable(
            &config.exec_root,
            "socket paths in it would exceed 107 bytes; choose a shorter path",
        );
    }
    let parent = &config.cgroup_parent;
    if parent.is_empty() || parent.contains('/') || parent.starts_with('.') {
        return unusable(
            Path::new(parent),
            "a cgroup parent must be a single name, not a path",
        );
    }
    Ok(())
}

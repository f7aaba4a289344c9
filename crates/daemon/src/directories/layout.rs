//! The files that a daemon keeps in its two roots, and how to read the ones that identify it.

use std::{
    ffi::OsString,
    fs, io,
    os::unix::{ffi::OsStringExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

use super::error::DirectoryError;

/// The length of an instance name: enough to tell daemons on one host apart, and short enough for interface names.
pub(crate) const INSTANCE_LEN: usize = 6;

/// The prefix of the instance name in the name of the containers' parent cgroup.
pub(super) const INSTANCE_PREFIX: &str = "shoal-";

/// The entries that a daemon creates in its data root, and that `purge` removes. All others belong to the operator.
pub(super) const IN_DATA_ROOT: [&str; 10] = [
    "lock",
    "instance",
    LAST_EXEC_ROOT,
    "agent",
    "joining.json",
    "containers",
    "engine",
    "image",
    "volumes",
    "swarm",
];

/// The entries that a daemon creates in its exec root. `purge` also removes stale sockets there.
pub(super) const IN_EXEC_ROOT: [&str; 12] = [
    MARK,
    "agent-boot",
    "containers",
    "dropped",
    "engine",
    "journal",
    "netns",
    "netns.forwarding",
    "spool",
    "supervisor.lock",
    "supervisor.sock",
    "warm",
];

/// The file that names the owner of an exec root.
pub(super) const MARK: &str = "owner";

/// The file in a data root that holds the path of the last exec root.
pub(super) const LAST_EXEC_ROOT: &str = "exec-root";

/// The contents of [`MARK`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) instance: String,
    pub(super) data_root: PathBuf,
    /// The boot id (random(4)) at the daemon's start. No container survives from another boot.
    pub(super) boot: String,
}

pub(super) fn last_exec_root(data: &Path) -> Option<PathBuf> {
    let path = fs::read(data.join(LAST_EXEC_ROOT)).ok()?;
    Some(OsString::from_vec(path).into())
}

pub(super) fn read_mark(exec: &Path) -> Option<Mark> {
    let text = fs::read(exec.join(MARK)).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Reads the instance name of a data root.
pub(super) fn read_instance(data: &Path) -> Result<Option<String>, DirectoryError> {
    let path = data.join("instance");
    match fs::read_to_string(&path) {
        Ok(name) => {
            let name = name.trim();
            let is_complete = name.len() == INSTANCE_LEN;
            Ok(is_complete.then(|| name.to_owned()))
        }
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(DirectoryError::io("read", &path)(error)),
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

/// Resolves the symbolic links in the existing part of a path.
pub(super) fn real(path: &Path) -> PathBuf {
    for known in path.ancestors() {
        if let Ok(real) = fs::canonicalize(known) {
            let rest = path.strip_prefix(known).unwrap_or_else(|_| Path::new(""));
            return real.join(rest).components().collect();
        }
    }
    path.to_owned()
}

/// Whether two paths are the same directory. If neither exists, the resolved paths are compared.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).map(|data| (data.dev(), data.ino())).ok();
    match (identity(one), identity(other)) {
        (None, None) => real(one) == real(other),
        (one, other) => one == other,
    }
}

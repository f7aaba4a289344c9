//! Rejects roots that overlap, or that hold the files of other programs or other daemons.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    error::DirectoryError,
    layout::{IN_DATA_ROOT, IN_EXEC_ROOT, MARK, is_same, read_mark, real},
};

/// Entries that identify Docker's data root.
const DOCKER_ENTRIES: [&str; 4] = ["engine-id", "overlay2", "buildkit", "runtimes"];

/// Returns the absolute path, because the supervisor and the containers have other working directories.
pub(super) fn absolute(flag: &'static str, path: &Path) -> Result<PathBuf, DirectoryError> {
    let refuse = |reason| Err(DirectoryError::unusable(flag, path, reason));
    let Ok(absolute) = std::path::absolute(path) else {
        return refuse("expected the path of a directory");
    };
    // Normalise the path.
    let absolute: PathBuf = absolute.components().collect();
    if is_same(&absolute, Path::new("/")) {
        return refuse("the root directory cannot be used: choose a subdirectory");
    }
    match fs::metadata(&absolute) {
        Ok(data) if !data.is_dir() => refuse("it is a file, not a directory"),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            refuse("a part of this path is a file, not a directory")
        }
        _ => Ok(absolute),
    }
}

/// Checks that the roots do not overlap. One root may be inside the other, but not inside an entry that the daemon creates.
pub(super) fn check_apart(data: &Path, exec: &Path) -> Result<(), DirectoryError> {
    let refuse = |reason| Err(DirectoryError::unusable("--exec-root", exec, reason));
    if is_same(data, exec) {
        return refuse("it is also the --data-root: use two different directories");
    }
    if entry_of(exec, data).is_some_and(|entry| IN_DATA_ROOT.contains(&entry.as_str()))
        || entry_of(data, exec).is_some_and(|entry| IN_EXEC_ROOT.contains(&entry.as_str()))
    {
        return refuse("it overlaps with the files of the --data-root: use another directory");
    }
    Ok(())
}

fn is_data_root(path: &Path) -> bool {
    path.join("instance").is_file() && path.join("lock").is_file()
}

pub(super) fn is_exec_root(path: &Path) -> bool {
    read_mark(path).is_some() || path.join("supervisor.lock").is_file()
}

/// Checks a data root that has no instance name yet. It may contain unrelated files, but not under the names that the daemon
/// uses, because `purge` would delete them. A partly restored data root is accepted.
pub(super) fn check_new_data_root(data: &Path) -> Result<(), DirectoryError> {
    let reason = if is_exec_root(data) {
        "it is the --exec-root of a daemon"
    } else if data.join("lock").exists() {
        // This is a copy of a data root whose `instance` file was deleted.
        return Ok(());
    } else if DOCKER_ENTRIES.iter().any(|name| data.join(name).exists()) {
        "Docker keeps its images, containers and volumes there: use another directory"
    } else if has_foreign(data, "containers", |entry| {
        ["base", "containers", "removing", "supervisor.log"].contains(&entry)
    }) || has_foreign(data, "image", |_| data.join("image/index.redb").is_file())
        || has_foreign(data, "volumes", |entry| {
            entry.starts_with('.') || data.join("volumes").join(entry).join("_data").is_dir()
        })
    {
        FOREIGN_FILES
    } else {
        return Ok(());
    };
    Err(DirectoryError::unusable("--data-root", data, reason))
}

/// Like [`check_new_data_root`], but for an exec root that has no mark file.
pub(super) fn check_new_exec_root(exec: &Path) -> Result<(), DirectoryError> {
    let reason = if is_data_root(exec) {
        "it is the --data-root of a daemon"
    } else if ["journal", "spool"]
        .iter()
        .any(|name| exec.join(name).is_dir())
        || fs::metadata(exec.join(MARK)).is_ok_and(|data| data.len() > 0)
        || has_foreign(exec, "containers", is_object_id)
        // This rejects `/run`, where `ip netns` keeps the host's namespaces in `netns`.
        || has_foreign(exec, "netns", is_object_id)
        || has_foreign(exec, "warm", |entry| entry.starts_with("warm-"))
        || DOCKER_ENTRIES.iter().any(|name| exec.join(name).exists())
    {
        FOREIGN_FILES
    } else {
        return Ok(());
    };
    Err(DirectoryError::unusable("--exec-root", exec, reason))
}

/// Whether a name is an id of a network or of a container.
fn is_object_id(name: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    [25, 64].contains(&name.len()) && name.bytes().all(is_digit)
}

const FOREIGN_FILES: &str = "it contains files of another program whose names conflict with the daemon's: use another directory";

/// Whether the directory `name` in `root` has an entry that `own` does not accept.
fn has_foreign(root: &Path, name: &str, own: impl Fn(&str) -> bool) -> bool {
    let entries = fs::read_dir(root.join(name)).into_iter().flatten();
    entries
        .flatten()
        .any(|entry| !entry.file_name().to_str().is_some_and(&own))
}

/// Rejects a path that is inside an entry created by another daemon. If `anywhere` is true, it rejects any path inside that
/// daemon's roots.
pub(super) fn check_outside(
    flag: &'static str,
    path: &Path,
    data: &Path,
    anywhere: bool,
) -> Result<(), DirectoryError> {
    let real = real(path);
    for root in real.ancestors().skip(1) {
        let names: &[&str] = if is_data_root(root) {
            &IN_DATA_ROOT
        } else if is_exec_root(root) {
            &IN_EXEC_ROOT
        } else {
            continue;
        };
        let own =
            is_same(root, data) || read_mark(root).is_some_and(|m| is_same(&m.data_root, data));
        let entry = entry_of(&real, root);
        if !own && (anywhere || entry.is_some_and(|entry| names.contains(&entry.as_str()))) {
            return Err(DirectoryError::Inside {
                flag,
                path: path.to_owned(),
                root: root.to_owned(),
            });
        }
    }
    Ok(())
}

/// Returns the entry of `root` that contains `path`.
fn entry_of(path: &Path, root: &Path) -> Option<String> {
    let (path, root) = (real(path), real(root));
    let below = path.strip_prefix(root).ok()?;
    let first = below.components().next()?;
    Some(first.as_os_str().to_string_lossy().into_owned())
}

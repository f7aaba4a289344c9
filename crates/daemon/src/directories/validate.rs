//! Which directories can be a daemon's: not those that other programs, or other daemons, keep their files in.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{IN_DATA_ROOT, IN_EXEC_ROOT, MARK, RootError, read_mark};

/// Names in Docker's data root that are in no other.
const OF_DOCKER: [&str; 4] = ["engine-id", "overlay2", "buildkit", "runtimes"];

/// The path from the root directory, since the supervisor and the containers have another working directory.
pub(super) fn absolute(flag: &'static str, path: &Path) -> Result<PathBuf, RootError> {
    let refuse = |reason| {
        Err(RootError::Unusable {
            flag,
            path: path.to_owned(),
            reason,
        })
    };
    let Ok(whole) = std::path::absolute(path) else {
        return refuse("expected the path of a directory");
    };
    // Without a slash at the end, and with one form for each path.
    let whole: PathBuf = whole.components().collect();
    if is_same(&whole, Path::new("/")) {
        return refuse("the root directory cannot be a daemon's own: name a directory below it");
    }
    match fs::metadata(&whole) {
        Ok(data) if !data.is_dir() => refuse("it is a file, not a directory"),
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            refuse("a part of this path is a file, not a directory")
        }
        _ => Ok(whole),
    }
}

/// One of the roots may lie in the other, but not where the daemon has other things.
pub(super) fn check_apart(data: &Path, exec: &Path) -> Result<(), RootError> {
    let refuse = |reason| {
        Err(RootError::Unusable {
            flag: "--exec-root",
            path: exec.to_owned(),
            reason,
        })
    };
    if is_same(data, exec) {
        return refuse("it is the --data-root as well: name two directories");
    }
    if entry_of(exec, data).is_some_and(|entry| IN_DATA_ROOT.contains(&entry.as_str()))
        || entry_of(data, exec).is_some_and(|entry| IN_EXEC_ROOT.contains(&entry.as_str()))
    {
        return refuse("it and the --data-root would get into each other's way: name another one");
    }
    Ok(())
}

fn is_data_root(path: &Path) -> bool {
    path.join("instance").is_file() && path.join("lock").is_file()
}

pub(super) fn is_exec_root(path: &Path) -> bool {
    read_mark(path).is_some() || path.join("supervisor.lock").is_file()
}

/// A data root that is new may hold what others have there, but nothing under the names of a daemon's own things: those
/// would be mixed with the others', and go when it is purged. Parts of a daemon's data that were restored are its own.
pub(super) fn check_new_data_root(data: &Path) -> Result<(), RootError> {
    let reason = if is_exec_root(data) {
        "it is the --exec-root of a daemon"
    } else if data.join("lock").exists() {
        // A copy whose name was taken away.
        return Ok(());
    } else if OF_DOCKER.iter().any(|name| data.join(name).exists()) {
        "Docker keeps its images, containers and volumes there: name another directory"
    } else if has_other(data, "containers", |entry| {
        ["base", "containers", "removing", "supervisor.log"].contains(&entry)
    }) || has_other(data, "image", |_| data.join("image/index.redb").is_file())
        || has_other(data, "volumes", |entry| {
            entry.starts_with('.') || data.join("volumes").join(entry).join("_data").is_dir()
        })
    {
        OF_OTHERS
    } else {
        return Ok(());
    };
    Err(RootError::Unusable {
        flag: "--data-root",
        path: data.to_owned(),
        reason,
    })
}

/// The same for an exec root, which may have been emptied under its supervisor.
pub(super) fn check_new_exec_root(exec: &Path) -> Result<(), RootError> {
    let reason = if is_data_root(exec) {
        "it is the --data-root of a daemon"
    } else if ["journal", "spool"]
        .iter()
        .any(|name| exec.join(name).is_dir())
        || fs::metadata(exec.join(MARK)).is_ok_and(|data| data.len() > 0)
        || has_other(exec, "containers", is_object_id)
        // `ip netns` keeps those of the whole machine in `/run/netns`.
        || has_other(exec, "netns", is_object_id)
        || has_other(exec, "warm", |entry| entry.starts_with("warm-"))
        || OF_DOCKER.iter().any(|name| exec.join(name).exists())
    {
        OF_OTHERS
    } else {
        return Ok(());
    };
    Err(RootError::Unusable {
        flag: "--exec-root",
        path: exec.to_owned(),
        reason,
    })
}

/// Whether a name is an id of a network or of a container.
fn is_object_id(name: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    [25, 64].contains(&name.len()) && name.bytes().all(is_digit)
}

const OF_OTHERS: &str =
    "other programs keep files there under names that a daemon uses: name another directory";

/// Whether a directory below `root` has an entry that is not `own`.
fn has_other(root: &Path, name: &str, own: impl Fn(&str) -> bool) -> bool {
    let entries = fs::read_dir(root.join(name))
        .into_iter()
        .flatten()
        .flatten();
    entries
        .into_iter()
        .any(|entry| !entry.file_name().to_str().is_some_and(&own))
}

/// Refuses a directory that lies among the things of another daemon, or `anywhere` in another daemon's directory.
pub(super) fn check_outside(
    flag: &'static str,
    path: &Path,
    data: &Path,
    anywhere: bool,
) -> Result<(), RootError> {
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
            return Err(RootError::Inside {
                flag,
                path: path.to_owned(),
                root: root.to_owned(),
            });
        }
    }
    Ok(())
}

/// The name directly below `root` through which `path` leads, if it does.
fn entry_of(path: &Path, root: &Path) -> Option<String> {
    let (path, root) = (real(path), real(root));
    let below = path.strip_prefix(root).ok()?;
    let first = below.components().next()?;
    Some(first.as_os_str().to_string_lossy().into_owned())
}

/// The path without symbolic links, as far as it exists.
pub(super) fn real(path: &Path) -> PathBuf {
    for known in path.ancestors() {
        if let Ok(real) = fs::canonicalize(known) {
            let rest = path.strip_prefix(known).unwrap_or_else(|_| Path::new(""));
            return real.join(rest).components().collect();
        }
    }
    path.to_owned()
}

/// Whether two paths lead to one directory. Where neither is there, the paths tell.
pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).map(|data| (data.dev(), data.ino())).ok();
    match (identity(one), identity(other)) {
        (None, None) => real(one) == real(other),
        (one, other) => one == other,
    }
}

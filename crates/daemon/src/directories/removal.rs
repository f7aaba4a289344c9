//! Removing what a daemon made in its directories.

use std::{
    fs, io,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use shoal_engine::runtime::own_mounts_below;

use super::{IN_DATA_ROOT, IN_EXEC_ROOT, places::real};
use crate::home::HomeError;

/// What purging would remove though it is not the daemon's: whatever is mounted below its things.
pub(crate) fn mounts_in_the_way(data: &Path, exec: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for (root, names) in [(data, &IN_DATA_ROOT[..]), (exec, &IN_EXEC_ROOT[..])] {
        for name in names {
            found.extend(own_mounts_below(&root.join(name))?);
        }
    }
    Ok(found)
}

/// Removes what a daemon made in its directories, and the directories themselves when nothing else is in them. Returns
/// those that stay, with the names of what others put there.
pub(crate) fn remove(data: &Path, exec: &Path) -> Result<Vec<(PathBuf, Vec<String>)>, HomeError> {
    // Whose the directories are is known to the end.
    for name in IN_EXEC_ROOT.iter().rev() {
        remove_entry(&exec.join(name))?;
    }
    for socket in dead_sockets(exec) {
        remove_entry(&socket)?;
    }
    for name in IN_DATA_ROOT.iter().rev() {
        remove_entry(&data.join(name))?;
    }
    let mut left = Vec::new();
    let mut roots = [data, exec];
    // One may lie in the other.
    roots.sort_by_key(|root| std::cmp::Reverse(real(root).components().count()));
    for root in roots {
        let entries = fs::read_dir(root).into_iter().flatten().flatten();
        let mut names: Vec<String> = entries
            .map(|entry| entry.file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        if !names.is_empty() {
            left.push((root.to_owned(), names));
        } else if !root.is_symlink() {
            match fs::remove_dir(root) {
                Ok(()) => {}
                // It is a mount point, and its owner's.
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => {
                    return Err(HomeError::Io {
                        action: "remove",
                        path: root.to_owned(),
                        source,
                    });
                }
            }
        }
    }
    Ok(left)
}

fn remove_entry(path: &Path) -> Result<(), HomeError> {
    let is_directory = fs::symlink_metadata(path).is_ok_and(|data| data.is_dir());
    let removed = if is_directory {
        fs::remove_dir_all(path)
    } else {
        fs::remove_file(path)
    };
    match removed {
        // The last is a disk mounted there, which is empty by now.
        Err(source)
            if source.kind() != io::ErrorKind::NotFound
                && source.kind() != io::ErrorKind::ResourceBusy =>
        {
            Err(HomeError::Io {
                action: "remove",
                path: path.to_owned(),
                source,
            })
        }
        _ => Ok(()),
    }
}

/// Sockets directly below a directory without a listener: a daemon that was killed left them.
fn dead_sockets(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sockets = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket()));
    sockets
        .map(|entry| entry.path())
        .filter(|path| crate::listen::is_dead_socket(path))
        .collect()
}

//! Removes a daemon's files from its data root and exec root.

use std::{
    fs, io,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
};

use shoal_engine::runtime::own_mounts_below;

use super::{
    error::DirectoryError,
    files::removed,
    layout::{IN_DATA_ROOT, IN_EXEC_ROOT, real},
};

/// Lists the file systems that are mounted below the daemon's entries. A purge would delete their contents.
pub(crate) fn foreign_mounts(data: &Path, exec: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for (root, names) in [(data, &IN_DATA_ROOT[..]), (exec, &IN_EXEC_ROOT[..])] {
        for name in names {
            found.extend(own_mounts_below(&root.join(name))?);
        }
    }
    Ok(found)
}

/// Removes the daemon's entries, and each root that is then empty. Returns the remaining roots, each with the entries that the
/// daemon did not create.
pub(crate) fn remove(
    data: &Path,
    exec: &Path,
) -> Result<Vec<(PathBuf, Vec<String>)>, DirectoryError> {
    // Remove the entries in reverse order, so that the files that identify the owner are removed last.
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
    // Process the deeper root first, because one root may be inside the other.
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
            removed_or_mounted(root, fs::remove_dir(root))?;
        }
    }
    Ok(left)
}

fn remove_entry(path: &Path) -> Result<(), DirectoryError> {
    removed_or_mounted(path, shoal_engine::runtime::remove_tree(path))
}

/// Converts the result of a removal. It is not an error if an empty mount point remains, because the operator mounted it.
fn removed_or_mounted(path: &Path, result: io::Result<()>) -> Result<(), DirectoryError> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Ok(()),
        result => removed(path, result),
    }
}

/// Lists the sockets without a listener, which a killed daemon leaves behind.
fn dead_sockets(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let sockets = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket()));
    sockets
        .map(|entry| entry.path())
        .filter(|path| crate::listen::is_dead_socket(path))
        .collect()
}

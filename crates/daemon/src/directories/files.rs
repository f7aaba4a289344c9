//! File operations whose errors name the path.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::Path,
};

use shoal_fs::Durability;

use super::error::DirectoryError;

/// Replaces a file with `value` as JSON, readable only by its owner. The change is durable when this returns.
pub(crate) fn write_atomically(
    path: &Path,
    value: &impl serde::Serialize,
) -> Result<(), DirectoryError> {
    let write = || {
        shoal_fs::replace(
            path,
            &serde_json::to_vec_pretty(value)?,
            Durability::Durable,
        )
    };
    write().map_err(DirectoryError::io("write", path))
}

/// Opens a file for reading and writing, and creates it with mode 0600 if it is missing.
pub(super) fn open_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

pub(super) fn create_directory(path: &Path, mode: u32) -> Result<(), DirectoryError> {
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(mode)
        .create(path);
    created.map_err(DirectoryError::io("create the directory", path))
}

/// Removes a file if it exists.
pub(crate) fn remove_file(path: &Path) -> Result<(), DirectoryError> {
    removed(path, fs::remove_file(path))
}

/// Removes a directory and its contents if it exists.
pub(super) fn remove_tree(path: &Path) -> Result<(), DirectoryError> {
    removed(path, fs::remove_dir_all(path))
}

/// Converts the result of a removal. A missing file counts as removed.
pub(super) fn removed(path: &Path, result: io::Result<()>) -> Result<(), DirectoryError> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(DirectoryError::io("remove", path)),
    }
}

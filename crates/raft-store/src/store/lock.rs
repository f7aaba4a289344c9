//! Ensures that only one daemon uses a directory.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

/// Holds `flock(2)` on a file in the directory until it is released or dropped, or the process exits.
pub(super) struct DirLock {
    file: Mutex<Option<File>>,
    path: PathBuf,
}

impl DirLock {
    /// Takes the lock. Returns `Ok(None)` if another process holds it.
    pub(super) fn take(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join("lock");
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self {
                file: Mutex::new(Some(file)),
                path,
            })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Returns the error with which a failed file system refuses write access to the directory.
    pub(super) fn write_error(&self) -> Option<io::Error> {
        const EIO: i32 = 5;

        let error = OpenOptions::new().write(true).open(&self.path).err()?;
        (error.kind() == io::ErrorKind::ReadOnlyFilesystem || error.raw_os_error() == Some(EIO))
            .then_some(error)
    }

    pub(super) fn release(&self) {
        drop(self.file.lock().take());
    }
}

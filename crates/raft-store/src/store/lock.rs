//! Ensures that only one daemon uses a directory.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use parking_lot::Mutex;

/// Holds `flock(2)` on a file in the directory until it is released or dropped, or the process exits.
pub(super) struct DirLock(Mutex<Option<File>>);

impl DirLock {
    /// Takes the lock. Returns `Ok(None)` if another process holds it.
    pub(super) fn take(dir: &Path) -> io::Result<Option<Self>> {
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(dir.join("lock"))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(Mutex::new(Some(file))))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    pub(super) fn release(&self) {
        drop(self.0.lock().take());
    }
}

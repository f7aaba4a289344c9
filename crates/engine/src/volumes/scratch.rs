//! Temporary directories on the volumes' file system.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use shoal_types::ContainerId;

use super::{MAKING, VolumeError, Volumes, make_dir};
use crate::{error::EngineError, json_file::failed};

/// Temporary data leaves this much space for the containers, or 5% of a small disk.
const RESERVED_BYTES: u64 = 256 << 20;

/// A directory that is deleted on drop, or after a crash.
#[derive(Debug)]
pub struct Scratch {
    volumes: Arc<Volumes>,
    path: PathBuf,
}

impl Scratch {
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Turns the directory into the data of a new volume, which is removed with `owner`.
    pub(super) fn into_volume(self, name: &str, owner: ContainerId) -> Result<(), VolumeError> {
        let none = BTreeMap::new();
        let data = self
            .volumes
            .ensure(name, &none, &none, Some(owner))?
            .mountpoint;
        Ok(fs::rename(&self.path, &data).map_err(failed("create", &data))?)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.volumes.discard(&self.path);
    }
}

impl Volumes {
    /// Returns a private directory that is emptied when the daemon starts.
    pub fn scratch_parent(&self) -> PathBuf {
        self.dir.join(MAKING)
    }

    pub fn scratch(self: &Arc<Self>) -> Result<Scratch, VolumeError> {
        let name = format!(".scratch-{:016x}", rand::random::<u64>());
        let (volumes, path) = (self.clone(), self.scratch_parent().join(name));
        make_dir(&path, 0o755).map_err(failed("create", &path))?;
        Ok(Scratch { volumes, path })
    }

    /// Fails unless the disk has `needed` bytes to spare for `what`.
    pub(super) fn check_room(&self, what: &str, needed: u64) -> Result<(), EngineError> {
        match self.spare_bytes().filter(|spare| *spare < needed) {
            None => Ok(()),
            Some(spare) => Err(EngineError::Failed(format!(
                "the {what} needs {} MiB, but the node's disk has only {} MiB to spare; free some space",
                needed.div_ceil(1 << 20),
                spare >> 20
            ))),
        }
    }

    /// Returns the space that temporary data may still use, if it is known.
    pub fn spare_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.dir).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        let reserved = RESERVED_BYTES.min(bytes(disk.f_blocks) / 20);
        Some(bytes(disk.f_bavail).saturating_sub(reserved))
    }
}

//! Fills an empty volume atomically: the files are written to a staging directory, which then replaces the data directory.

use std::{collections::BTreeMap, fs, path::Path};

use super::{MAKING, Volume, VolumeError, Volumes, check_name, make_dir, remove_tree};
use crate::{
    error::EngineError,
    json_file::{failed, sync_parent},
};

impl Volumes {
    /// Fills the volume `name` with the files that `write` creates, and creates the volume if needed. If `write` fails, nothing
    /// changes.
    pub(crate) fn import(
        &self,
        name: &str,
        is_used: impl Fn() -> bool,
        write: impl FnOnce(&Path) -> Result<(), EngineError>,
    ) -> Result<Volume, EngineError> {
        check_name(name).map_err(EngineError::invalid)?;
        self.check_importable(name, &is_used)?;
        // The name of a volume cannot start with a dot.
        let staging = format!(".import-{:016x}", rand::random::<u64>());
        let staging = self.dir.join(MAKING).join(staging);
        make_dir(&staging, 0o755)
            .map_err(failed("create", &staging))
            .map_err(EngineError::failed)?;
        let imported = write(&staging).and_then(|()| self.commit_import(name, &staging, &is_used));
        let removed = remove_tree(&staging).map_err(EngineError::failed);
        imported.and_then(|volume| removed.map(|()| volume))
    }

    fn commit_import(
        &self,
        name: &str,
        staging: &Path,
        is_used: &impl Fn() -> bool,
    ) -> Result<Volume, EngineError> {
        fs::File::open(staging)
            .and_then(|directory| Ok(rustix::fs::syncfs(directory)?))
            .map_err(failed("flush", staging))
            .map_err(EngineError::failed)?;
        let volume = self.ensure(name, &BTreeMap::new(), &BTreeMap::new(), None);
        let volume = volume.map_err(EngineError::failed)?;
        let _changing = self.changing.lock();
        self.check_importable(name, is_used)?;
        // rename(2) replaces only an empty directory, so a file that appears after the check is not lost.
        fs::rename(staging, &volume.mountpoint)
            .map_err(failed("replace", &volume.mountpoint))
            .and_then(|()| sync_parent(&volume.mountpoint))
            .map_err(EngineError::failed)?;
        Ok(volume)
    }

    fn check_importable(&self, name: &str, is_used: &impl Fn() -> bool) -> Result<(), EngineError> {
        let volume = match self.get(name) {
            Err(VolumeError::NotFound { .. }) => return Ok(()),
            found => found.map_err(EngineError::failed)?,
        };
        let is_empty = || match fs::read_dir(&volume.mountpoint) {
            Ok(mut entries) => Ok(entries.next().is_none()),
            Err(error) => Err(EngineError::failed(failed("read", &volume.mountpoint)(
                error,
            ))),
        };
        let problem = if !volume.options.is_empty() {
            "it has driver options"
        } else if !is_empty()? {
            "it is not empty"
        } else if is_used() {
            "a container uses it"
        } else {
            return Ok(());
        };
        Err(EngineError::Conflict(format!(
            "cannot import into volume {name}: {problem}; import under a new name"
        )))
    }
}

//! Fills a new or empty volume atomically: the files are written to a staging directory, and one rename publishes them.

use std::{collections::BTreeMap, fs, path::Path};

use shoal_types::spec::STACK_LABEL;

use super::{
    MAKING, Record, Volume, VolumeError, Volumes, check_name, make_dir, remove_tree, write_record,
};
use crate::{
    error::EngineError,
    json_file::{RecordError, failed, sync_parent},
};

impl Volumes {
    /// Fills the volume `name` with the files that `write` creates, and creates the volume if needed. If `write` fails, nothing
    /// changes.
    pub(crate) fn import(
        &self,
        name: &str,
        stack: Option<&str>,
        is_used: impl Fn() -> bool,
        write: impl FnOnce(&Path) -> Result<(), EngineError>,
    ) -> Result<Volume, EngineError> {
        check_name(name).map_err(EngineError::invalid)?;
        super::refuse_reserved(name).map_err(EngineError::invalid)?;
        self.check_importable(name, &is_used)?;
        if self.is_image(name) {
            self.fill_image(name, is_used, write)
                .map_err(EngineError::failed)??;

            let _changing = self.changing.lock();
            return self
                .record(name)
                .and_then(|record| self.replace_record(name, &with_stack(record, stack)))
                .and_then(|()| self.get(name))
                .map_err(EngineError::failed);
        }

        // The name of a volume cannot start with a dot.
        let staging = format!(".import-{:016x}", rand::random::<u64>());
        let staging = self.dir.join(MAKING).join(staging);
        let imported = create_staging(&staging, stack)
            .map_err(EngineError::failed)
            .and_then(|()| write(&staging.join("_data")))
            .and_then(|()| self.commit_import(name, stack, &staging, &is_used));
        let removed = remove_tree(&staging).map_err(EngineError::failed);
        imported.and_then(|volume| removed.map(|()| volume))
    }

    fn commit_import(
        &self,
        name: &str,
        stack: Option<&str>,
        staging: &Path,
        is_used: &impl Fn() -> bool,
    ) -> Result<Volume, EngineError> {
        fs::File::open(staging)
            .and_then(|directory| Ok(rustix::fs::syncfs(directory)?))
            .map_err(failed("flush", staging))
            .map_err(EngineError::failed)?;
        let _changing = self.changing.lock();
        self.check_importable(name, is_used)?;
        self.publish_import(name, stack, staging)
            .map_err(EngineError::failed)
    }

    /// rename(2) replaces only an empty directory, so a file that appears after the checks is not lost.
    fn publish_import(
        &self,
        name: &str,
        stack: Option<&str>,
        staging: &Path,
    ) -> Result<Volume, VolumeError> {
        let directory = self.dir.join(name);
        let is_new = !directory.exists();
        let (from, to) = if is_new {
            (staging.to_owned(), directory)
        } else {
            self.replace_record(name, &with_stack(self.record(name)?, stack))?;
            self.mark_touched(name)?;
            (staging.join("_data"), self.mountpoint(name))
        };
        fs::rename(from, &to).map_err(failed("replace", &to))?;
        self.notify(name);
        sync_parent(&to)?;
        Ok(Volume {
            is_new,
            ..self.get(name)?
        })
    }

    fn check_importable(&self, name: &str, is_used: &impl Fn() -> bool) -> Result<(), EngineError> {
        let volume = match self.get(name) {
            Err(VolumeError::NotFound { .. }) => return Ok(()),
            found => found.map_err(EngineError::failed)?,
        };
        let is_empty = || match fs::read_dir(volume.files()) {
            Ok(mut entries) => Ok(entries.next().is_none()),
            Err(error) => Err(EngineError::failed(failed("read", &volume.mountpoint)(
                error,
            ))),
        };
        let problem = if volume.has_options() {
            "it has driver options"
        } else if !is_empty()? {
            "it is not empty"
        } else if is_used() {
            "a container uses it"
        } else if self.was_sent(name) {
            "a move has sent this copy to another node"
        } else {
            return Ok(());
        };
        Err(EngineError::Conflict(format!(
            "cannot import into volume {name}: {problem}; import under a new name"
        )))
    }
}

/// Creates an empty volume in `directory`.
fn create_staging(directory: &Path, stack: Option<&str>) -> Result<(), RecordError> {
    let (data, record) = (directory.join("_data"), directory.join("volume.json"));
    make_dir(directory, 0o701).map_err(failed("create", directory))?;
    make_dir(&data, 0o755).map_err(failed("create", &data))?;
    write_record(&record, &with_stack(Record::new(BTreeMap::new()), stack))
        .map_err(failed("write", &record))
}

fn with_stack(mut record: Record, stack: Option<&str>) -> Record {
    if let Some(stack) = stack {
        record
            .labels
            .entry(STACK_LABEL.to_owned())
            .or_insert_with(|| stack.to_owned());
    }
    record
}

//! Copies of volumes that arrive from other nodes. A copy is staged in `.incoming/NAME`, and becomes the volume by one rename.

use std::{collections::BTreeMap, fs, path::PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_storage::btrfs::Image;

use super::{
    INCOMING, Record, UNTOUCHED, VolumeError, Volumes, check_name, protected::refuse_busy,
    write_record,
};
use crate::json_file::{failed, sync_parent};

/// A copy that this node is receiving.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Incoming<'a> {
    pub(crate) name: &'a str,
    pub(crate) epoch: u64,
    /// The copies from this epoch on are earlier states of the same data.
    pub(crate) first_epoch: u64,
}

impl Volumes {
    /// Returns the directory for the copy's data, which may hold the result of an earlier pass.
    pub(crate) fn stage(&self, copy: Incoming<'_>, is_image: bool) -> Result<PathBuf, VolumeError> {
        check_name(copy.name)?;
        self.check_replaceable(copy)?;
        let staged = self.staged(copy.name);
        if is_image && let Some(data) = self.stage_return(copy.name)? {
            self.discard(&staged);
            return Ok(data);
        }

        self.unstage_return(copy.name);
        self.refuse_snapshots(copy.name, &self.dir.join(copy.name))?;
        let data = staged.join("_data");
        if !data.exists() || Image::at(&staged).exists() != is_image {
            self.discard(&staged);
            self.create_storage(copy.name, &staged, is_image, 0)?;
        }
        Ok(data)
    }

    /// Makes a flushed copy the node's volume. Fails if `is_used` reports a container that needs the existing volume.
    pub(crate) fn publish(
        &self,
        copy: Incoming<'_>,
        labels: BTreeMap<String, String>,
        is_used: impl FnOnce() -> bool,
    ) -> Result<(), VolumeError> {
        let (staged, directory) = (self.staged(copy.name), self.dir.join(copy.name));
        let record = Record {
            epoch: copy.epoch,
            is_image: Image::at(&staged).exists(),
            ..Record::new(labels)
        };
        if !staged.exists() {
            let _changing = self.changing.lock();
            refuse_busy(copy.name, self.check_replaceable(copy)? && is_used())?;
            return self.publish_return(
                copy.name,
                &Record {
                    is_image: true,
                    ..record
                },
            );
        }

        let path = staged.join("volume.json");
        write_record(&path, &record).map_err(failed("write", &path))?;
        let marker = staged.join(UNTOUCHED);
        fs::write(&marker, "").map_err(failed("create", &marker))?;
        sync_parent(&path)?;
        let _changing = self.changing.lock();
        let flags = if self.check_replaceable(copy)? {
            refuse_busy(copy.name, is_used())?;
            RenameFlags::EXCHANGE
        } else {
            RenameFlags::NOREPLACE
        };
        let renamed = renameat_with(CWD, &staged, CWD, &directory, flags);
        renamed.map_err(|errno| failed("create", &directory)(errno.into()))?;
        self.notify(copy.name);
        Ok(sync_parent(&directory)?)
    }

    /// Deletes the staged copy of `name`, or the volume that [`Self::publish`] has replaced with it.
    pub(crate) fn unstage(&self, name: &str) -> Result<(), VolumeError> {
        check_name(name)?;
        self.unstage_return(name);
        self.discard(&self.staged(name));
        Ok(())
    }

    /// Deletes all staged copies.
    pub(crate) fn unstage_all(&self) -> Result<(), VolumeError> {
        for volume in self.named()?.iter().filter(|volume| volume.is_image) {
            self.unstage_return(&volume.name);
        }
        self.clear(INCOMING)
    }

    fn staged(&self, name: &str) -> PathBuf {
        self.dir.join(INCOMING).join(name)
    }

    /// Returns whether the node has a volume of that name. Fails if that volume may hold the only copy of any data.
    fn check_replaceable(&self, copy: Incoming<'_>) -> Result<bool, VolumeError> {
        let record = match self.record(copy.name) {
            Err(VolumeError::NotFound { .. }) => return Ok(false),
            record => record?,
        };
        // The epochs are equal if a new leader repeats the final pass.
        let is_earlier = (copy.first_epoch..=copy.epoch).contains(&record.epoch);
        let is_redundant = is_earlier && self.is_untouched(copy.name);
        let entries = fs::read_dir(self.mountpoint(copy.name));
        // An empty image may have snapshots.
        let is_empty =
            !record.is_image && entries.is_ok_and(|mut entries| entries.next().is_none());
        if record.options.is_empty() && (is_redundant || (is_empty && record.epoch < copy.epoch)) {
            return Ok(true);
        }
        let name = copy.name.to_owned();
        Err(VolumeError::Occupied { name })
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::object::FirstUse;

    use super::*;

    fn receive(volumes: &Volumes, epoch: u64, first_epoch: u64) -> Result<(), VolumeError> {
        let copy = Incoming {
            name: "data",
            epoch,
            first_epoch,
        };
        fs::write(volumes.stage(copy, false)?.join("file"), epoch.to_string()).unwrap();
        volumes.publish(copy, BTreeMap::new(), || false)?;
        volumes.unstage("data")
    }

    #[test]
    fn a_copy_replaces_only_redundant_data() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().to_owned()).unwrap();
        let content = || fs::read_to_string(volumes.mountpoint("data").join("file")).unwrap();
        let none = BTreeMap::new();
        let is_refused = |epoch, first_epoch| {
            matches!(
                receive(&volumes, epoch, first_epoch),
                Err(VolumeError::Occupied { .. })
            )
        };
        receive(&volumes, 3, 1).unwrap();
        receive(&volumes, 3, 1).unwrap();
        assert!(is_refused(2, 1), "an outdated move");
        assert!(is_refused(9, 8), "another claim");
        volumes.ensure("data", &none, &none, None).unwrap();
        assert!(is_refused(3, 1) && is_refused(5, 1), "a container's data");
        assert!(volumes.remove_copy("data", Some(3), Vec::new).is_err());
        assert_eq!(content(), "3");

        volumes.mark_untouched("data").unwrap();
        receive(&volumes, 5, 1).unwrap();
        volumes.remove_copy("data", Some(3), Vec::new).unwrap();
        assert_eq!(content(), "5");
        volumes.remove_copy("data", Some(5), Vec::new).unwrap();
        assert!(volumes.claim("data", 5, FirstUse::Refuse, &none).is_err());
    }
}

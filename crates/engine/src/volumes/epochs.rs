//! Epochs, which distinguish the current copy of a cluster's volume from stale or empty volumes of the same name.
//!
//! The managers raise a volume's epoch whenever its home changes. A task names the epoch that it expects, and `volume.json` holds
//! the epoch of this node's copy.

use std::{collections::BTreeMap, fs};

use shoal_types::{object::FirstUse, spec::Protect};
use tokio::sync::watch;

use super::{Record, UNTOUCHED, Volume, VolumeError, Volumes, check_name, is_anonymous_name};
use crate::json_file;

impl Volumes {
    /// Returns whether a user has removed the copy with `epoch`.
    pub(super) fn was_removed(&self, name: &str, epoch: u64) -> bool {
        fs::read_to_string(self.tombstone(name)).is_ok_and(|text| text.parse() == Ok(epoch))
    }

    /// Returns the volume `name` if it has `epoch`, and fails otherwise.
    ///
    /// If `first_use` allows it, or a user has removed the copy of that epoch, it instead gives the epoch to the existing volume or
    /// to a new one with `labels`. A volume with options is returned unchanged, because its data is not on this node.
    pub fn claim(
        &self,
        name: &str,
        epoch: u64,
        first_use: FirstUse,
        labels: &BTreeMap<String, String>,
    ) -> Result<Volume, VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();
        if self.is_image(name) {
            self.mount_locked(name)?;
        }

        let is_image =
            matches!(Protect::from_labels(labels), Ok(Some(protect)) if protect.is_image());
        let tombstone = self.tombstone(name);
        let was_removed = self.was_removed(name, epoch);
        let is_new = match self.record(name) {
            Ok(record) if !record.options.is_empty() && is_image => {
                return Err(VolumeError::Occupied {
                    name: name.to_owned(),
                });
            }
            Ok(record) if !record.options.is_empty() => return self.get(name),
            Ok(record) if record.epoch == epoch => false,
            Ok(record) if first_use != FirstUse::Refuse || (was_removed && record.epoch == 0) => {
                let record = Record { epoch, ..record };
                self.replace_record(name, &record)?;
                false
            }
            Ok(record) => {
                return Err(VolumeError::Stale {
                    name: name.to_owned(),
                    found: record.epoch,
                    expected: epoch,
                });
            }
            Err(VolumeError::NotFound { .. }) if first_use == FirstUse::Create || was_removed => {
                let record = Record {
                    epoch,
                    is_image,
                    ..Record::new(labels.clone())
                };
                self.make(name, &record)?;
                true
            }
            Err(VolumeError::NotFound { .. }) => {
                return Err(VolumeError::Lost {
                    name: name.to_owned(),
                });
            }
            Err(error) => return Err(error),
        };
        json_file::remove(&tombstone)?;

        let volume = self.get(name)?;
        if is_image && !volume.is_image {
            return Err(VolumeError::NotConverted { name: volume.name });
        }
        Ok(Volume { is_new, ..volume })
    }

    /// Starts to track the use of a volume that is being sent; see [`Self::is_untouched`].
    pub fn mark_untouched(&self, name: &str) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        let marker = self.dir.join(name).join(UNTOUCHED);
        // The length marks the source. It needs no data block, so a full disk can still be drained.
        fs::File::create(&marker)
            .and_then(|file| file.set_len(1).and_then(|()| file.sync_all()))
            .map_err(json_file::failed("create", &marker))?;
        self.notify(name);
        Ok(json_file::sync_parent(&marker)?)
    }

    /// Whether the volume was sent to another node, and no container has used it since.
    pub fn was_sent(&self, name: &str) -> bool {
        fs::metadata(self.dir.join(name).join(UNTOUCHED)).is_ok_and(|marker| marker.len() > 0)
    }

    /// Returns the volumes that are not anonymous, sorted by name.
    pub fn named(&self) -> Result<Vec<Volume>, VolumeError> {
        self.list_named(|name| !is_anonymous_name(name))
    }

    /// Notifies the receiver whenever the result of [`Self::named`] may have changed.
    pub fn watch_named(&self) -> watch::Receiver<()> {
        self.named_changed.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::object::FirstUse::{Adopt, Create, Refuse};

    use super::*;

    fn claim(volumes: &Volumes, epoch: u64, first_use: FirstUse) -> Result<Volume, VolumeError> {
        volumes.claim("data", epoch, first_use, &BTreeMap::new())
    }

    #[test]
    fn a_lost_stale_or_recreated_volume_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().to_owned()).unwrap();
        assert!(claim(&volumes, 1, Create).unwrap().is_new);
        assert!(!claim(&volumes, 1, Refuse).unwrap().is_new);
        let stale = claim(&volumes, 2, Refuse);
        assert!(matches!(stale, Err(VolumeError::Stale { found: 1, .. })));

        fs::remove_dir_all(directory.path().join("data")).unwrap();
        let lost = claim(&volumes, 1, Refuse);
        assert!(matches!(lost, Err(VolumeError::Lost { .. })));
        assert!(volumes.list().unwrap().is_empty());

        let none = BTreeMap::new();
        volumes.ensure("data", &none, &none, None).unwrap();
        let empty = claim(&volumes, 1, Refuse);
        assert!(matches!(empty, Err(VolumeError::Stale { found: 0, .. })));
        assert_eq!(claim(&volumes, 2, Create).unwrap().epoch, 2);
    }

    #[test]
    fn adopting_never_creates_a_volume() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().to_owned()).unwrap();
        let lost = claim(&volumes, 1, Adopt);
        assert!(matches!(lost, Err(VolumeError::Lost { .. })));
        assert!(volumes.list().unwrap().is_empty());
        let none = BTreeMap::new();
        volumes.ensure("data", &none, &none, None).unwrap();
        assert_eq!(claim(&volumes, 1, Adopt).unwrap().epoch, 1);
    }

    #[test]
    fn a_volume_that_a_user_removed_is_created_again_once() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().to_owned()).unwrap();
        claim(&volumes, 3, Create).unwrap();
        volumes.remove("data", Vec::new).unwrap();
        assert!(claim(&volumes, 4, Refuse).is_err());
        assert!(claim(&volumes, 3, Refuse).unwrap().is_new);
        fs::remove_dir_all(directory.path().join("data")).unwrap();
        assert!(claim(&volumes, 3, Refuse).is_err());
    }
}

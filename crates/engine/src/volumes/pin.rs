//! Detects that a volume's data was taken away while a client was reading or writing it.
//!
//! A transfer skips the files that vanish, because containers may delete them. It cannot tell those
//! from the files of a volume that is being moved, restored, converted or removed. These operations
//! do not wait for it: they have already stopped the tasks, and a client can stall. Instead, each
//! renames the data before it deletes any, and the transfer looks for that before it succeeds.

use std::{
    fs::{self, File, Metadata},
    os::unix::fs::MetadataExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{Volume, VolumeError, Volumes};
use crate::{blueprint::MountPoint, json_file::failed};

/// The data that a volume had when a transfer began.
#[derive(Debug)]
pub(crate) struct Pin {
    volumes: Arc<Volumes>,
    volume: Volume,
    /// While it is open, no other directory gets its inode number.
    root: File,
    was_sent: bool,
    /// From [`Volumes::watch_writers`], if the data must not change either.
    pub(crate) new_writers: Option<Arc<AtomicBool>>,
}

impl Volumes {
    /// Must be called before the transfer opens any file.
    pub(crate) fn pin(self: &Arc<Self>, volume: &Volume) -> Result<Pin, VolumeError> {
        let path = volume.files();
        Ok(Pin {
            volumes: self.clone(),
            volume: volume.clone(),
            root: File::open(&path).map_err(failed("open", &path))?,
            was_sent: self.was_sent(&volume.name),
            new_writers: None,
        })
    }

    /// Returns a flag that is set when a container starts that can write to the volume.
    pub(crate) fn watch_writers(&self, name: &str) -> Arc<AtomicBool> {
        let flag = Arc::default();
        self.watched
            .lock()
            .push((name.to_owned(), Arc::downgrade(&flag)));
        flag
    }

    pub(crate) fn note_writer(&self, written: &[MountPoint]) {
        self.watched.lock().retain(|(name, flag)| {
            let Some(flag) = flag.upgrade() else {
                return false;
            };
            flag.fetch_or(written.iter().any(self.mount_test(name)), Ordering::SeqCst);
            true
        });
    }
}

impl Pin {
    /// Fails unless the node's volume still has the pinned data.
    pub(crate) fn check(&self) -> Result<(), VolumeError> {
        if self
            .new_writers
            .as_ref()
            .is_some_and(|flag| flag.load(Ordering::SeqCst))
        {
            return Err(VolumeError::Snapshot(format!(
                "a container that writes to volume {} was started meanwhile; try again",
                self.volume.name
            )));
        }

        // A host directory is restored in place, so only its marker and its epoch show that.
        if self.volume.host_path().is_some() {
            self.volumes.readable(&self.volume.name)?;
        }

        let identity = |found: Metadata| (found.dev(), found.ino());
        let is_same = |now: Volume| {
            let is_first_claim = self.volume.epoch == 0 && now.host_path().is_none();
            let roots = [self.root.metadata(), fs::metadata(now.files())];
            (is_first_claim || now.epoch == self.volume.epoch)
                && matches!(roots.map(|root| root.map(identity)), [Ok(a), Ok(b)] if a == b)
        };
        self.ensure(self.volumes.get(&self.volume.name).is_ok_and(is_same))
    }

    /// Also fails if a move has sent the volume since, because its new home lacks later writes.
    pub(crate) fn check_for_writing(&self) -> Result<(), VolumeError> {
        self.check()?;
        self.ensure(self.was_sent || !self.volumes.was_sent(&self.volume.name))
    }

    fn ensure(&self, is_in_place: bool) -> Result<(), VolumeError> {
        is_in_place
            .then_some(())
            .ok_or_else(|| VolumeError::Displaced {
                name: self.volume.name.clone(),
            })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use shoal_types::object::FirstUse;

    use super::*;

    #[test]
    fn a_pin_outlasts_a_claim_but_not_its_data() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Arc::new(Volumes::open(directory.path().to_owned()).unwrap());
        let none = BTreeMap::new();
        let create = || volumes.ensure("data", &none, &none, None).unwrap();
        let pin = volumes.pin(&create()).unwrap();
        let passes = || [pin.check().is_ok(), pin.check_for_writing().is_ok()];

        volumes.claim("data", 1, FirstUse::Adopt, &none).unwrap();
        assert_eq!(passes(), [true, true]);
        volumes.mark_untouched("data").unwrap();
        assert_eq!(passes(), [true, false]);
        volumes.remove("data", Vec::new).unwrap();
        assert_eq!(passes(), [false, false]);
        create();
        assert_eq!(passes(), [false, false]);
    }
}

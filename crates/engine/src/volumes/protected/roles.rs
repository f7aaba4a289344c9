//! Turns a replica's image into the volume, and the volume into a replica.

use std::{collections::BTreeMap, fs, path::Path};

use shoal_storage::btrfs::{self, Image};
use shoal_types::wire::SnapshotKind;

use super::{
    REPLICAS, delete_live, entries, in_image, log_failure, next_live, refuse_busy,
    staging::{move_durably, store_record},
    temporary_path,
};
use crate::{
    clock,
    json_file::{self, sync_parent},
    volumes::{MAKING, Record, UNTOUCHED, VolumeError, Volumes, check_name},
};

impl Volumes {
    /// Like [`Self::image`], but creates a replica's image if the node has none.
    pub fn replica_image(&self, name: &str) -> Result<Image, VolumeError> {
        let _guard = self.operations.lock(name);
        if let Some(image) = self.image(name)? {
            return Ok(image);
        }

        let (directory, replica) = (
            temporary_path(&self.dir.join(MAKING)),
            self.replica_at(name),
        );
        let image = self.create_image(name, &directory, 0)?;
        let publish = || {
            delete_live(&image).map_err(in_image(name))?;
            sync_parent(&image.top())?;
            let _changing = self.changing.lock();
            move_durably(&directory, replica.directory())
        };
        publish().inspect_err(|_| self.discard(&directory))?;

        self.notify(name);
        Ok(replica)
    }

    /// Returns the names of the volumes that the node has a replica's image of.
    pub fn replica_names(&self) -> Vec<String> {
        let found = entries(&self.dir.join(REPLICAS)).unwrap_or_default();
        found.into_iter().map(|(name, _)| name).collect()
    }

    /// Makes a snapshot of [`Self::image`] the volume's data, with `epoch`. Does nothing if the
    /// volume has that epoch. Any data of its own that the volume had is kept as a snapshot.
    ///
    /// `snapshot` is a path relative to the image's top level.
    pub fn promote(
        &self,
        name: &str,
        snapshot: impl AsRef<Path>,
        epoch: u64,
        labels: &BTreeMap<String, String>,
        is_used: &dyn Fn() -> bool,
    ) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        let previous = self.record_before(name, epoch)?;
        if previous
            .as_ref()
            .is_some_and(|record| record.epoch == epoch)
        {
            return self.mount_locked(name);
        }
        // A task that waits for this promotion has nothing mounted yet.
        let directory = self.dir.join(name);
        refuse_busy(name, directory.exists() && is_used())?;

        let Some(image) = self.images_of(name).next() else {
            let name = name.to_owned();
            return Err(VolumeError::Lost { name });
        };
        let next = next_live(&image, epoch);
        self.mount_top(&image)
            .and_then(|()| btrfs::delete(&next))
            .and_then(|()| btrfs::snapshot(&image.top().join(snapshot), &next, false))
            .map_err(in_image(name))?;

        if let Some(mut record) = previous.filter(|record| record.is_image) {
            self.keep_diverged(name)?;
            record.labels.extend(labels.clone());
            self.switch_live(name, &Record { epoch, ..record })?;
        } else {
            json_file::remove(&image.directory().join(UNTOUCHED))?;
            store_record(image.directory(), epoch, Record::new(labels.clone()))?;
            // A global service leaves an empty volume on each node.
            if self.get(name).is_ok_and(|volume| volume.is_empty()) {
                self.discard(&self.move_to_trash(&directory)?);
            } else if directory.exists() {
                self.move_to_restores(&directory, name, epoch)?;
            }
            move_durably(image.directory(), &directory)?;
        }

        // If the managers never commit the epoch, this copy has no diverged data.
        log_failure(
            name,
            "mark the volume as unused",
            fs::write(directory.join(UNTOUCHED), ""),
        );
        self.notify(name);
        self.mount_locked(name)
    }

    /// Turns an image volume into a replica. Does nothing if the node has no such volume.
    pub fn demote(&self, name: &str, is_used: &dyn Fn() -> bool) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        if !self.is_image(name) {
            return Ok(());
        }
        refuse_busy(name, is_used())?;

        // A restore or a move may have created the volume beside an earlier replica.
        self.mount_locked(name)?;
        self.remove_replica_locked(name)?;
        self.keep_diverged(name)?;

        let replica = self.replica_at(name);
        move_durably(&self.dir.join(name), replica.directory())?;
        self.notify(name);

        json_file::remove(&replica.directory().join("volume.json"))?;
        delete_live(&replica).map_err(in_image(name))
    }

    /// Saves `live`, unless no container has used it since it was sent or received.
    fn keep_diverged(&self, name: &str) -> Result<(), VolumeError> {
        if self.is_untouched(name) {
            return Ok(());
        }

        let image = self.own_image(name);
        let time = clock::to_jiff(clock::now()).strftime("%Y%m%d-%H%M%S");
        let first = format!("{}{time}", SnapshotKind::Diverged.prefix());
        let mut path = image.snapshots().join(&first);
        while path.exists() {
            path.set_file_name(format!("{first}-{:04x}", rand::random::<u16>()));
        }

        self.mount_locked(name)?;
        btrfs::snapshot(&image.live(), &path, true).map_err(in_image(name))
    }

    /// Deletes a replica's image, if there is one. Fails if it has lasting snapshots.
    pub fn remove_replica(&self, name: &str) -> Result<(), VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();
        self.remove_replica_locked(name)
    }

    fn remove_replica_locked(&self, name: &str) -> Result<(), VolumeError> {
        let replica = self.replica_at(name);
        if replica.directory().exists() {
            self.refuse_snapshots(name, replica.directory())?;
            self.discard(&self.move_to_trash(replica.directory())?);
            self.notify(name);
        }
        Ok(())
    }
}

//! Makes room for a new replica on a node whose image is unusable.
//!
//! The image may hold diverged writes or a user's snapshots, which `btrfs restore` can often
//! extract. It therefore moves to `.restores`, where it is listed as a snapshot.

use std::{collections::BTreeMap, ops::Range};

use shoal_storage::btrfs::Image;
use shoal_types::wire::SnapshotKind;
use tracing::warn;

use crate::{
    clock,
    engine::Engine,
    volumes::{
        VolumeError, Volumes, check_name,
        protected::{RESTORES, entries, in_image, refuse_busy, staging::move_durably},
    },
};

impl Engine {
    /// Sets aside a damaged replica, and a former home's damaged copy whose epoch is in `former`.
    pub(super) fn set_damage_aside(
        &self,
        name: &str,
        former: Range<u64>,
    ) -> Result<(), VolumeError> {
        check_name(name)?;
        let store = self.volumes();
        let _changing = store.changing.lock();

        let replica = store.replica_at(name);
        if replica.directory().exists() && replica.is_damaged() {
            store.keep_damaged(name, &replica)?;
        }

        let own = store.own_image(name);
        let is_former = store
            .record(name)
            .is_ok_and(|record| record.is_image && former.contains(&record.epoch));
        if is_former && own.is_damaged() {
            refuse_busy(name, self.runs_with_volume(name))?;
            store.keep_damaged(name, &own)?;
        }
        Ok(())
    }
}

impl Volumes {
    fn keep_damaged(&self, name: &str, image: &Image) -> Result<(), VolumeError> {
        // A failing disk must not fill up with damaged images.
        if let Some(earlier) = self.damaged_images().get(name) {
            return Err(VolumeError::Snapshot(format!(
                "this node's copy of volume {name} is damaged again; check its disk, then run \
                 \"shoal volume snapshot rm {name} {earlier}\""
            )));
        }

        let time = clock::to_jiff(clock::now()).strftime("%Y%m%d-%H%M%S");
        let path = self
            .restores_of(name)
            .join(format!("{}{time}", SnapshotKind::Damaged.prefix()));
        // The data of a deleted image file lasts only as long as its mount.
        if image.exists() {
            image.unmount().map_err(in_image(name))?;
        }
        move_durably(image.directory(), &path)?;

        self.notify(name);
        warn!(volume.name = name, path = %path.display(), "set a damaged image aside");
        Ok(())
    }

    /// Returns the snapshot name of each image that was set aside, by volume.
    pub(super) fn damaged_images(&self) -> BTreeMap<String, String> {
        let volumes = entries(&self.dir.join(RESTORES)).unwrap_or_default();
        let damaged = volumes.into_iter().filter_map(|(name, directory)| {
            let mut kept = entries(&directory).ok()?.into_iter();
            let (snapshot, _) =
                kept.find(|(entry, _)| SnapshotKind::of(entry) == SnapshotKind::Damaged)?;
            Some((name, snapshot))
        });
        damaged.collect()
    }
}

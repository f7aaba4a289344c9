//! A volume that moves back to a former home arrives in its old image, which keeps its snapshots.

use std::{fs, path::PathBuf};

use shoal_storage::btrfs::{self, Image};

use super::{Temporary, in_image, next_live};
use crate::{
    json_file::failed,
    volumes::{Record, UNTOUCHED, VolumeError, Volumes},
};

impl Volumes {
    /// Returns the subvolume for the arriving data, or `None` if the node has no healthy image.
    pub(in crate::volumes) fn stage_return(
        &self,
        name: &str,
    ) -> Result<Option<PathBuf>, VolumeError> {
        let Some(image) = self.healthy_image(name) else {
            return Ok(None);
        };

        // The old data is a head start, and its unchanged blocks need no new space.
        let path = arriving(&image);
        if !path.exists() {
            btrfs::snapshot(&image.live(), &path, false).map_err(in_image(name))?;
        }
        Ok(Some(path))
    }

    /// Makes the arrived data current. The caller holds `changing`.
    pub(in crate::volumes) fn publish_return(
        &self,
        name: &str,
        record: &Record,
    ) -> Result<(), VolumeError> {
        let image = self.own_image(name);
        let next = next_live(&image, record.epoch);
        btrfs::delete(&next)
            .and_then(|()| fs::rename(arriving(&image), &next))
            .and_then(|()| image.sync())
            .map_err(in_image(name))?;

        // The copy is no longer a source. It stays untouched, so that the pass can be repeated.
        let marker = image.directory().join(UNTOUCHED);
        fs::File::create(&marker)
            .and_then(|file| file.sync_all())
            .map_err(failed("create", &marker))?;

        self.replace_record(name, record)?;
        self.mount_locked(name)
    }

    pub(in crate::volumes) fn unstage_return(&self, name: &str) {
        drop(Temporary(arriving(&self.own_image(name))));
    }
}

fn arriving(image: &Image) -> PathBuf {
    image.staged().join(".arriving")
}

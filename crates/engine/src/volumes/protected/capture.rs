//! Takes a snapshot of an image volume.

use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_storage::btrfs::{self, Image};
use shoal_types::wire::check_snapshot_name;

use super::{Temporary, in_image};
use crate::volumes::{VolumeError, Volumes};

/// A read-only snapshot that is deleted on drop, or after a crash, unless it is kept.
#[derive(Debug)]
pub struct Capture {
    volume: String,
    image: Image,
    subvolume: Temporary,
}

impl Capture {
    pub fn path(&self) -> &Path {
        &self.subvolume.0
    }

    /// Keeps the snapshot under a name that is not in use.
    pub fn keep_as(self, snapshot: &str) -> Result<(), VolumeError> {
        check_snapshot_name(snapshot).map_err(VolumeError::Snapshot)?;

        let path = self.image.snapshots().join(snapshot);
        renameat_with(CWD, self.path(), CWD, &path, RenameFlags::NOREPLACE)
            .map_err(std::io::Error::from)
            .and_then(|()| self.image.sync())
            .map_err(in_image(&self.volume))
    }
}

impl Volumes {
    /// Takes a snapshot of an image volume, without pausing its writers.
    pub fn capture(&self, name: &str) -> Result<Capture, VolumeError> {
        let image = self.live_image(name)?;
        let subvolume = Temporary::below(&image.snapshots());

        // A nested subvolume may appear or disappear during the snapshot.
        refuse_nested(name, &image)?;
        btrfs::snapshot(&image.live(), &subvolume.0, true).map_err(in_image(name))?;
        refuse_nested(name, &image)?;

        Ok(Capture {
            volume: name.to_owned(),
            image,
            subvolume,
        })
    }

    pub(in crate::volumes) fn flush_image(&self, name: &str) -> Result<(), VolumeError> {
        self.live_image(name)?.sync().map_err(in_image(name))
    }

    pub(super) fn live_image(&self, name: &str) -> Result<Image, VolumeError> {
        if !self.record(name)?.is_image {
            return Err(VolumeError::Snapshot(format!(
                "volume {name} is a plain directory; set \"x-protect: true\" on it to take snapshots"
            )));
        }

        self.mount(name)?;
        Ok(self.own_image(name))
    }
}

fn refuse_nested(name: &str, image: &Image) -> Result<(), VolumeError> {
    if btrfs::has_nested(&image.live()).map_err(in_image(name))? {
        return Err(VolumeError::Snapshot(format!(
            "volume {name} contains a btrfs subvolume, whose files a snapshot would omit; find it \
             with \"btrfs subvolume list -o {}\", and replace it with a directory",
            image.live().display()
        )));
    }
    Ok(())
}

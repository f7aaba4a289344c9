//! Prepares the data of a new epoch beside a volume, and installs it atomically.
//!
//! A healthy image stages a subvolume, and so keeps its snapshots. Otherwise a whole volume is
//! staged in `.restores`, and one rename exchanges it with the current one.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_storage::btrfs::{self, Image};
use shoal_types::Timestamp;

use super::{
    RESTORES, Temporary, in_image, log_failure, next_live, refuse_busy, snapshots::before_restore,
    temporary_path,
};
use crate::{
    json_file::{failed, sync_parent},
    volumes::{MAKING, Record, VolumeError, Volumes, check_name, make_dir, write_record},
};

/// Data that is being written. It is deleted on drop, or after a crash, unless it was committed.
#[derive(Debug)]
pub struct Staging {
    volumes: Arc<Volumes>,
    name: String,
    epoch: u64,
    path: PathBuf,
    /// Opened before any write, because `syncfs` reports only the errors since then.
    opened: File,
    place: Place,
}

#[derive(Debug)]
enum Place {
    Subvolume(Image, Temporary),
    Volume(PathBuf),
}

impl Staging {
    /// Returns the directory that becomes the volume's root.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Flushes the data, and keeps it for its installation.
    pub fn commit(self) -> Result<(), VolumeError> {
        let (volumes, name, epoch) = (&self.volumes, self.name.as_str(), self.epoch);
        rustix::fs::syncfs(&self.opened)
            .map_err(|errno| failed("flush", &self.path)(errno.into()))?;

        let changing = volumes.changing.lock();
        if volumes.is_staged(name, epoch) {
            return Ok(());
        }

        match &self.place {
            Place::Subvolume(image, subvolume) => {
                fs::rename(&subvolume.0, staged_in(image, epoch)).map_err(in_image(name))?;
                drop(changing);
                image.sync().map_err(in_image(name))
            }
            Place::Volume(directory) => {
                store_record(directory, epoch, Record::new(BTreeMap::new()))?;
                volumes.move_to_restores(directory, name, epoch)
            }
        }
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Place::Volume(directory) = &self.place {
            // An open directory would keep the image's loop device busy.
            if let Ok(outside) = File::open(directory) {
                self.opened = outside;
            }
            self.volumes.discard(directory);
        }
    }
}

impl Volumes {
    /// Whether the data of `epoch` is completely staged, or already installed.
    pub fn is_staged(&self, name: &str, epoch: u64) -> bool {
        let image = self.own_image(name);
        check_name(name).is_ok()
            && (holds_epoch(image.directory(), epoch)
                || holds_epoch(&self.restore_at(name, epoch), epoch)
                || staged_in(&image, epoch).exists()
                || next_live(&image, epoch).exists())
    }

    /// Creates an empty directory for about `bytes` of data. A healthy image stays an image.
    pub fn begin_staging(
        self: &Arc<Self>,
        name: &str,
        epoch: u64,
        is_image: bool,
        bytes: u64,
    ) -> Result<Staging, VolumeError> {
        self.record_before(name, epoch)?;

        let (path, place) = if let Some(image) = self.healthy_image(name) {
            let subvolume = Temporary::below(&image.staged());
            image
                .grow(bytes)
                .and_then(|()| btrfs::create(&subvolume.0))
                .map_err(in_image(name))?;
            (subvolume.0.clone(), Place::Subvolume(image, subvolume))
        } else {
            let directory = temporary_path(&self.dir.join(MAKING));
            let data = self.create_storage(name, &directory, is_image, bytes)?;
            (data, Place::Volume(directory))
        };

        Ok(Staging {
            volumes: self.clone(),
            name: name.to_owned(),
            epoch,
            opened: File::open(&path).map_err(failed("open", &path))?,
            path,
            place,
        })
    }

    /// Returns the volume's image if it is writable, and a snapshot can keep all of its data.
    pub(super) fn healthy_image(&self, name: &str) -> Option<Image> {
        let image = self.live_image(name).ok()?;
        let is_unfit = image.space().ok()?.is_read_only || btrfs::has_nested(&image.live()).ok()?;
        (!is_unfit).then_some(image)
    }

    /// Returns the record that `epoch` is to replace, if it is readable. Fails if the volume must
    /// not be replaced.
    pub(super) fn record_before(
        &self,
        name: &str,
        epoch: u64,
    ) -> Result<Option<Record>, VolumeError> {
        check_name(name)?;
        let name = name.to_owned();
        match self.record(&name) {
            Err(VolumeError::NotFound { .. } | VolumeError::Damaged { .. }) => Ok(None),
            Ok(record) if !record.options.is_empty() || record.epoch > epoch => {
                Err(VolumeError::Occupied { name })
            }
            record => record.map(Some),
        }
    }

    /// Makes the staged data of `epoch` current, and keeps the previous data as a snapshot.
    pub(super) fn install(
        &self,
        name: &str,
        epoch: u64,
        labels: &BTreeMap<String, String>,
        is_used: &dyn Fn() -> bool,
    ) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        let directory = self.dir.join(name);
        let mut record = self
            .record_before(name, epoch)?
            .unwrap_or_else(|| Record::new(BTreeMap::new()));
        if record.epoch == epoch {
            // The first attempt may have ended before its flush.
            sync_parent(&directory.join("volume.json"))?;
            return Ok(sync_parent(&directory)?);
        }

        if !self.is_staged(name, epoch) {
            return Err(VolumeError::Snapshot(format!(
                "the staged data of volume {name} is no longer on this node; try again"
            )));
        }
        refuse_busy(name, is_used())?;
        record.labels.extend(labels.clone());

        let staged = self.restore_at(name, epoch);
        if !holds_epoch(&staged, epoch) {
            prepare_switch(&self.own_image(name), epoch).map_err(in_image(name))?;
            return self.switch_live(name, &Record { epoch, ..record });
        }

        store_record(&staged, epoch, record)?;
        let flags = if directory.exists() {
            RenameFlags::EXCHANGE
        } else {
            RenameFlags::NOREPLACE
        };
        renameat_with(CWD, &staged, CWD, &directory, flags)
            .map_err(|errno| failed("replace", &directory)(errno.into()))?;
        self.notify(name);
        sync_parent(&directory)?;
        sync_parent(&staged)?;

        log_failure(
            name,
            "unmount the replaced image",
            Image::at(staged).unmount(),
        );
        log_failure(name, "mount the volume", self.mount_locked(name));
        Ok(())
    }

    /// Deletes the staged data of `epoch`, unless it was installed.
    pub(super) fn discard_staged(&self, name: &str, epoch: u64) -> Result<(), VolumeError> {
        check_name(name)?;
        let changing = self.changing.lock();

        let (image, staged) = (self.own_image(name), self.restore_at(name, epoch));
        if holds_epoch(&staged, epoch) {
            let aside = self.move_to_trash(&staged)?;
            drop(changing);
            self.discard(&aside);
        } else if self
            .record(name)
            .is_ok_and(|record| record.is_image && record.epoch != epoch)
        {
            btrfs::delete(&staged_in(&image, epoch))
                .and_then(|()| btrfs::delete(&next_live(&image, epoch)))
                .map_err(in_image(name))?;
        }
        Ok(())
    }

    pub(super) fn restores_of(&self, name: &str) -> PathBuf {
        self.dir.join(RESTORES).join(name)
    }

    pub(super) fn restore_at(&self, name: &str, epoch: u64) -> PathBuf {
        self.restores_of(name).join(epoch.to_string())
    }

    pub(super) fn move_to_restores(
        &self,
        directory: &Path,
        name: &str,
        epoch: u64,
    ) -> Result<(), VolumeError> {
        move_durably(directory, &self.restore_at(name, epoch))?;
        Ok(sync_parent(&self.dir.join(RESTORES))?)
    }
}

/// Saves `live` as a snapshot, and makes the staged subvolume its successor.
fn prepare_switch(image: &Image, epoch: u64) -> io::Result<()> {
    if btrfs::has_nested(&image.live())? {
        return Err(io::Error::other(
            "a subvolume was created in it during the restore; try again",
        ));
    }

    // The snapshot of an interrupted attempt may be outdated.
    let previous = image.snapshots().join(before_restore(epoch));
    btrfs::delete(&previous)?;
    btrfs::snapshot(&image.live(), &previous, true)?;

    let next = next_live(image, epoch);
    if !next.try_exists()? {
        fs::rename(staged_in(image, epoch), next)?;
    }
    Ok(())
}

pub(super) fn staged_in(image: &Image, epoch: u64) -> PathBuf {
    image.staged().join(epoch.to_string())
}

/// Whether the volume in `directory` has `epoch`.
pub(super) fn holds_epoch(directory: &Path, epoch: u64) -> bool {
    let bytes = fs::read(directory.join("volume.json")).unwrap_or_default();
    Record::parse(&bytes).is_ok_and(|record| record.epoch == epoch)
}

/// Writes the record of a directory that is about to become a volume.
pub(super) fn store_record(
    directory: &Path,
    epoch: u64,
    record: Record,
) -> Result<(), VolumeError> {
    let record = Record {
        epoch,
        is_image: Image::at(directory).exists(),
        ..record
    };

    let path = directory.join("volume.json");
    write_record(&path, &record).map_err(failed("write", &path))?;
    Ok(sync_parent(&path)?)
}

/// Renames a directory, and creates the parent of `to` if needed.
pub(super) fn move_durably(from: &Path, to: &Path) -> Result<(), VolumeError> {
    if let Some(parent) = to.parent().filter(|parent| !parent.exists()) {
        make_dir(parent, 0o700).map_err(failed("create", parent))?;
        sync_parent(parent)?;
    }

    fs::rename(from, to).map_err(failed("create", to))?;
    sync_parent(to)?;
    Ok(sync_parent(from)?)
}

/// Returns when a directory was last renamed or changed.
pub(super) fn changed_at(path: &Path) -> io::Result<Timestamp> {
    let metadata = fs::metadata(path)?;
    let nanos = u32::try_from(metadata.ctime_nsec()).unwrap_or(0);
    Ok(Timestamp::from_unix(metadata.ctime(), nanos))
}

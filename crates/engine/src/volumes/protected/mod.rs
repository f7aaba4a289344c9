//! Volumes whose data is the subvolume `live` of a btrfs image. The image stays mounted from the
//! daemon's first start until the volume is removed.
//!
//! New data replaces `live` in three steps: it gets the name `next-EPOCH`, the record gets that
//! epoch, and the next mount renames it. Writing the record is therefore the commit point.
//! Subvolumes whose names start with a dot are temporary, and are deleted at the daemon's start.
//!
//! A volume that has had data never starts empty. If its image cannot be mounted, containers that
//! use it are refused.

mod capture;
mod directories;
mod maintenance;
mod points;
mod remote;
pub(super) mod replication;
mod requests;
mod returning;
mod roles;
mod snapshots;
mod staging;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use shoal_storage::btrfs::{self, Image};
use tracing::warn;

pub use self::{
    capture::Capture, maintenance::unmount_images, requests::write_frame, staging::Staging,
};
use super::{Record, VolumeError, Volumes, check_name, make_dir};
use crate::json_file::failed;

/// Holds the image of each replica. A replica has no record, so no container can mount it.
const REPLICAS: &str = ".replicas";
/// Holds `NAME/EPOCH`, a volume's directory: the data that is staged for that epoch, and after its
/// installation the data that it replaced. `NAME/SNAPSHOT` is a snapshot of a plain directory.
const RESTORES: &str = ".restores";

impl Volumes {
    /// Returns the mounted image of the volume `name`, or else that of its replica.
    pub fn image(&self, name: &str) -> Result<Option<Image>, VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();

        let image = self.images_of(name).next();
        if let Some(image) = &image {
            self.mount_top(image).map_err(in_image(name))?;
        }
        Ok(image)
    }

    /// Returns the volume's image and its replica's image, if they exist.
    fn images_of(&self, name: &str) -> impl Iterator<Item = Image> + use<> {
        let own = self.is_image(name).then(|| self.own_image(name));
        own.into_iter()
            .chain(Some(self.replica_at(name)).filter(Image::exists))
    }

    pub fn is_image(&self, name: &str) -> bool {
        self.record(name).is_ok_and(|record| record.is_image)
    }

    fn own_image(&self, name: &str) -> Image {
        Image::at(self.dir.join(name))
    }

    fn replica_at(&self, name: &str) -> Image {
        Image::at(self.dir.join(REPLICAS).join(name))
    }

    fn mount_top(&self, image: &Image) -> io::Result<()> {
        image.mount()?;
        self.has_images.notify_one();
        Ok(())
    }

    /// Mounts the volume's data if it is in an image.
    pub(crate) fn mount(&self, name: &str) -> Result<(), VolumeError> {
        let _changing = self.changing.lock();
        self.mount_locked(name)
    }

    /// Like [`Self::mount`], for a caller that holds `changing`.
    pub(super) fn mount_locked(&self, name: &str) -> Result<(), VolumeError> {
        let record = self.record(name)?;
        if !record.is_image {
            return Ok(());
        }

        let image = self.own_image(name);
        let mount = || {
            self.mount_top(&image)?;
            let next = next_live(&image, record.epoch);
            if next.try_exists()? {
                delete_live(&image)?;
                fs::rename(next, image.live())?;
                image.sync()?;
            }
            image.mount_live()
        };
        mount().map_err(in_image(name))
    }

    /// Creates a volume's directory with an empty, mounted image that has room for `bytes`.
    pub(super) fn create_image(
        &self,
        name: &str,
        directory: &Path,
        bytes: u64,
    ) -> Result<Image, VolumeError> {
        make_dir(directory, 0o701).map_err(failed("create", directory))?;

        let image = Image::at(directory);
        image
            .create(bytes)
            .and_then(|()| btrfs::create(&image.live()))
            .and_then(|()| image.sync())
            .and_then(|()| image.mount_live())
            .inspect_err(|_| self.discard(directory))
            .map_err(in_image(name))?;

        self.has_images.notify_one();
        Ok(image)
    }

    /// Gives an empty image volume all of the files that `write` creates, or none. Returns the
    /// result of `write`.
    pub(super) fn fill_image<E>(
        &self,
        name: &str,
        is_used: impl Fn() -> bool,
        write: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<Result<(), E>, VolumeError> {
        self.mount(name)?;
        let image = self.own_image(name);
        let staged = Temporary::below(&image.staged());
        btrfs::create(&staged.0).map_err(in_image(name))?;
        if let Err(error) = write(&staged.0) {
            return Ok(Err(error));
        }
        image.sync().map_err(in_image(name))?;

        let _changing = self.changing.lock();
        let volume = self.get(name)?;
        refuse_busy(name, !volume.is_empty() || is_used())?;
        if self.was_sent(name) {
            return Err(VolumeError::Displaced { name: volume.name });
        }
        self.mark_touched(name)?;
        fs::rename(&staged.0, next_live(&image, volume.epoch)).map_err(in_image(name))?;
        self.mount_locked(name)?;

        self.notify(name);
        Ok(Ok(()))
    }

    /// Commits the subvolume `next-EPOCH`. The caller holds `changing`.
    fn switch_live(&self, name: &str, record: &Record) -> Result<(), VolumeError> {
        self.own_image(name).sync().map_err(in_image(name))?;
        self.mark_touched(name)?;
        self.replace_record(name, record)?;

        // The change has happened. A task repeats the mount, and reports its error.
        log_failure(name, "mount the volume", self.mount_locked(name));
        Ok(())
    }
}

/// The path of a subvolume that is deleted on drop, unless it was renamed.
#[derive(Debug)]
struct Temporary(PathBuf);

impl Temporary {
    fn below(directory: &Path) -> Self {
        Self(temporary_path(directory))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Err(error) = crate::on_disk(|| btrfs::delete(&self.0)) {
            warn!(path = %self.0.display(), %error, "failed to delete a temporary subvolume");
        }
    }
}

fn temporary_path(directory: &Path) -> PathBuf {
    directory.join(format!(".{:016x}", rand::random::<u64>()))
}

fn next_live(image: &Image, epoch: u64) -> PathBuf {
    image.staged().join(format!("next-{epoch}"))
}

/// Deletes `live`. If it has nested subvolumes, which no snapshot holds, it is only renamed.
fn delete_live(image: &Image) -> io::Result<()> {
    image.unmount_live()?;
    if image.live().try_exists()? {
        let aside = Temporary::below(&image.staged());
        fs::rename(image.live(), &aside.0)?;
    }
    Ok(())
}

/// Returns the names and paths of a directory's entries. A missing directory has none.
pub(super) fn entries(directory: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let describe = |entry: fs::DirEntry| {
        (
            entry.file_name().to_string_lossy().into_owned(),
            entry.path(),
        )
    };
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        found => found?.map(|entry| entry.map(describe)).collect(),
    }
}

fn in_image(name: &str) -> impl FnOnce(io::Error) -> VolumeError {
    move |source| VolumeError::Image {
        name: name.to_owned(),
        source,
    }
}

pub(super) fn refuse_busy(name: &str, is_busy: bool) -> Result<(), VolumeError> {
    if is_busy {
        let name = name.to_owned();
        return Err(VolumeError::Busy { name });
    }
    Ok(())
}

fn log_failure(name: &str, action: &str, result: Result<(), impl std::error::Error>) {
    if let Err(error) = result {
        let error = shoal_types::text::error_chain(&error);
        warn!(volume.name = name, error, "failed to {action}");
    }
}

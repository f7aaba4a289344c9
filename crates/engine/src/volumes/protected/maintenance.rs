//! Mounts, grows and measures the node's images, and deletes what has expired.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use shoal_storage::btrfs::{self, Image};
use shoal_types::{text::error_chain, wire::VolumeUsage};
use tokio::time::sleep;

use super::{
    REPLICAS, RESTORES, Temporary, entries, in_image, log_failure, snapshots::expire,
    staging::changed_at,
};
use crate::{
    clock,
    spawn::blocking,
    volumes::{INCOMING, MAKING, REMOVING, VolumeError, Volumes, check_name},
};

const GROWTH_INTERVAL: Duration = Duration::from_millis(250);
/// The number of checks after which the mounts are listed again.
const CHECKS_PER_SCAN: usize = 4;
const EXPIRY_INTERVAL: Duration = Duration::from_mins(10);
/// Staged data that is not installed within this time belongs to an abandoned operation.
const STAGED_LIFETIME: Duration = Duration::from_hours(24);
/// An image that cannot grow is full when it has fewer free bytes than this.
const FULL_BELOW: u64 = 256 << 20;

impl Volumes {
    /// Mounts all images, and deletes the temporary subvolumes of the previous daemon.
    pub(in crate::volumes) fn open_images(&self) {
        // After a reboot, a volume whose image file is missing still has its mount points.
        let own = children(&self.dir).into_iter().filter(|(name, path)| {
            let image = Image::at(path);
            (image.exists() || image.top().exists()) && self.is_image(name)
        });

        for (name, directory) in own.chain(children(&self.dir.join(REPLICAS))) {
            let image = Image::at(directory);
            let mounted = if image == self.own_image(&name) {
                self.mount(&name)
            } else {
                self.mount_top(&image).map_err(in_image(&name))
            };
            log_failure(&name, "mount the volume", mounted);

            for (entry, path) in [children(&image.snapshots()), children(&image.staged())].concat()
            {
                if entry.starts_with('.') {
                    drop(Temporary(path));
                }
            }
        }
    }

    /// Grows the images. It does not wake up while the node has none.
    pub(crate) async fn grow_forever(self: Arc<Self>) {
        loop {
            let volumes = self.clone();
            let Ok(images) = blocking(move || volumes.mounted_images()).await else {
                sleep(GROWTH_INTERVAL).await;
                continue;
            };
            if images.is_empty() {
                self.has_images.notified().await;
                continue;
            }

            for _ in 0..CHECKS_PER_SCAN {
                let images = images.clone();
                blocking(move || images.iter().for_each(grow)).await;
                sleep(GROWTH_INTERVAL).await;
            }
        }
    }

    pub(crate) async fn expire_forever(self: Arc<Self>) {
        loop {
            let volumes = self.clone();
            blocking(move || volumes.expire_all()).await;
            sleep(EXPIRY_INTERVAL).await;
        }
    }

    fn mounted_images(&self) -> io::Result<Vec<Image>> {
        // The contents of a volume could imitate an image.
        let is_own = |target: &&PathBuf| {
            let below = target.strip_prefix(&self.dir);
            below.is_ok_and(|path| path.iter().all(|part| part != "_data"))
        };

        let targets = shoal_runtime::own_mounts_below(&self.dir)?;
        Ok(targets
            .iter()
            .filter(is_own)
            .filter_map(|target| Image::mounted_on(target))
            .collect())
    }

    fn expire_all(&self) {
        let now = clock::now();
        let mut staging_areas = children(&self.dir.join(RESTORES));
        for (name, _) in &staging_areas {
            self.expire_directories(name);
        }

        for image in self.mounted_images().unwrap_or_default() {
            let name = image
                .directory()
                .file_name()
                .unwrap_or_default()
                .to_string_lossy();
            log_failure(
                &name,
                "delete expired snapshots",
                expire(&image, now, false),
            );
            staging_areas.push((name.into_owned(), image.staged()));
        }

        for (name, directory) in staging_areas {
            for (entry, path) in children(&directory) {
                let created = btrfs::info(&path)
                    .map(|info| info.created)
                    .or_else(|_| changed_at(&path));
                if let Ok(epoch) = entry.trim_start_matches("next-").parse()
                    && created.is_ok_and(|created| now.since(created) > STAGED_LIFETIME)
                {
                    log_failure(
                        &name,
                        "delete staged data",
                        self.discard_staged(&name, epoch),
                    );
                }
            }
        }
    }

    /// Measures a volume, or else its replica.
    pub(crate) fn measure(&self, name: &str) -> Result<VolumeUsage, VolumeError> {
        check_name(name)?;
        let measure = || {
            if self.is_image(name) {
                self.mount(name)?;
            }
            let image = self.image(name)?;
            image
                .map(|image| usage_of(&image).map_err(in_image(name)))
                .transpose()
        };

        match measure() {
            Ok(Some(usage)) => Ok(usage),
            Ok(None) => Ok(VolumeUsage {
                used_bytes: self.size(name)?,
                ..VolumeUsage::default()
            }),
            // A promotion or a removal may have renamed the image, so only a second error counts.
            Err(_) => Ok(measure().map_or_else(
                |error| VolumeUsage {
                    damage: Some(error_chain(&error)),
                    ..VolumeUsage::default()
                },
                Option::unwrap_or_default,
            )),
        }
    }
}

fn usage_of(image: &Image) -> io::Result<VolumeUsage> {
    let growth_error = image.grow(0).err().map(|error| error.to_string());
    let space = image.space()?;

    let damage = if !image.exists() {
        Some("the image file was deleted, and its data is lost when the node restarts")
    } else if space.is_read_only {
        Some("btrfs has made the image read-only after an error; see the kernel's log")
    } else {
        None
    };
    Ok(VolumeUsage {
        used_bytes: space.used,
        image_bytes: space.size,
        growth_error,
        damage: damage.map(str::to_owned),
    })
}

/// Errors are not logged four times a second. [`Volumes::measure`] reports them.
fn grow(image: &Image) {
    if image.grow(0).is_err()
        && image
            .space()
            .is_ok_and(|space| space.size.saturating_sub(space.used) < FULL_BELOW)
    {
        let _ = expire(image, clock::now(), true);
    }
}

/// Unmounts all images below the volumes' directory of a stopped daemon, and removes their devices.
pub fn unmount_images(directory: &Path) -> io::Result<()> {
    let mut parents =
        Vec::from(["", MAKING, INCOMING, REMOVING, REPLICAS].map(|name| directory.join(name)));
    parents.extend(
        children(&directory.join(RESTORES))
            .into_iter()
            .map(|(_, path)| path),
    );

    for (_, path) in parents.iter().flat_map(|parent| children(parent)) {
        Image::at(path).unmount()?;
    }
    Ok(())
}

fn children(directory: &Path) -> Vec<(String, PathBuf)> {
    entries(directory).unwrap_or_default()
}

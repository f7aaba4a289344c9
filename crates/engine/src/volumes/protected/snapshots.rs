//! Lists and removes the snapshots that users see: subvolumes of the volume's image or of its
//! replica, copies of a plain directory, and whole volumes that a restore has replaced.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use shoal_storage::btrfs::{self, Image};
use shoal_types::{
    Timestamp,
    wire::{SnapshotKind, check_snapshot_name},
};

use super::{
    entries, in_image,
    staging::{changed_at, holds_epoch},
};
use crate::{
    json_file::{failed, sync_parent},
    volumes::{VolumeError, Volumes, check_name},
};

/// The maximum number of a volume's manual snapshots.
const MANUAL_LIMIT: usize = 100;
const DEPLOYMENTS_KEPT: usize = 5;
const MIGRATIONS_KEPT: usize = 3;
const MIGRATION_LIFETIME: Duration = Duration::from_hours(24);

#[derive(Debug, Clone)]
pub(super) struct Stored {
    pub(super) name: String,
    pub(super) created: Timestamp,
    pub(super) path: PathBuf,
    /// The image that has the subvolume `path`. Without one, `path` is a volume's directory.
    pub(super) image: Option<Image>,
}

impl Stored {
    fn is(&self, kind: SnapshotKind) -> bool {
        SnapshotKind::of(&self.name) == kind
    }

    /// Returns the directory with the snapshot's files, and mounts it if needed.
    pub(super) fn files(&self) -> io::Result<PathBuf> {
        let replaced = Image::at(&self.path);
        if self.image.is_some() {
            Ok(self.path.clone())
        } else if replaced.exists() || self.is(SnapshotKind::Damaged) {
            // Without its image file, a damaged copy has only an empty mount point.
            replaced.mount()?;
            Ok(replaced.live())
        } else {
            Ok(self.path.join("_data"))
        }
    }
}

impl Volumes {
    /// Returns a volume's snapshots, oldest first.
    pub(super) fn stored_snapshots(&self, name: &str) -> Result<Vec<Stored>, VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();

        let mut found = self.replaced_volumes(name)?;
        for image in self.images_of(name) {
            self.mount_top(&image).map_err(in_image(name))?;
            found.extend(subvolumes(&image).map_err(in_image(name))?);
        }
        found.sort_by_key(|stored| stored.created);
        Ok(found)
    }

    pub(super) fn replaced_volumes(&self, name: &str) -> Result<Vec<Stored>, VolumeError> {
        let (directory, mut found) = (self.restores_of(name), Vec::new());
        for (entry, path) in entries(&directory).map_err(failed("read", &directory))? {
            let name = match entry.parse() {
                Ok(epoch) if !holds_epoch(&path, epoch) => before_restore(epoch),
                _ if matches!(
                    SnapshotKind::of(&entry),
                    SnapshotKind::Damaged | SnapshotKind::Deployment
                ) =>
                {
                    entry
                }
                _ => continue,
            };
            found.push(Stored {
                name,
                created: changed_at(&path).map_err(failed("read", &path))?,
                path,
                image: None,
            });
        }
        Ok(found)
    }

    pub(super) fn stored_snapshot(
        &self,
        name: &str,
        snapshot: &str,
    ) -> Result<Stored, VolumeError> {
        check_snapshot_name(snapshot).map_err(VolumeError::Snapshot)?;

        // A whole volume can be found even if the current image cannot be mounted.
        check_name(name)?;
        let mut all = {
            let _changing = self.changing.lock();
            self.replaced_volumes(name)?
        };
        if all.iter().all(|stored| stored.name != snapshot) {
            all = self.stored_snapshots(name)?;
        }

        all.into_iter().find(|stored| stored.name == snapshot).ok_or_else(|| {
            VolumeError::Snapshot(format!(
                "volume {name} has no snapshot {snapshot}; see \"shoal volume snapshot ls {name}\""
            ))
        })
    }

    /// Checks that the volume can get a snapshot of this name.
    pub(super) fn check_new_snapshot(&self, name: &str, snapshot: &str) -> Result<(), VolumeError> {
        check_snapshot_name(snapshot).map_err(VolumeError::Snapshot)?;

        let all = self.stored_snapshots(name)?;
        let manual = all
            .iter()
            .filter(|stored| stored.is(SnapshotKind::Manual))
            .count();
        let problem = if all.iter().any(|stored| stored.name == snapshot) {
            format!("a snapshot {snapshot}; choose another name")
        } else if manual >= MANUAL_LIMIT && SnapshotKind::of(snapshot) == SnapshotKind::Manual {
            format!("{MANUAL_LIMIT} snapshots; remove one with \"shoal volume snapshot rm\"")
        } else {
            return Ok(());
        };
        Err(VolumeError::Snapshot(format!(
            "volume {name} already has {problem}"
        )))
    }

    pub(super) fn remove_snapshot(&self, name: &str, snapshot: &str) -> Result<(), VolumeError> {
        let stored = self.stored_snapshot(name, snapshot)?;
        match &stored.image {
            Some(image) => btrfs::delete(&stored.path)
                .and_then(|()| image.sync())
                .map_err(in_image(name))?,
            None => self.discard(&self.move_to_trash(&stored.path)?),
        }

        self.notify(name);
        if stored.image == Some(self.replica_at(name)) {
            self.remove_empty_replica(name)?;
        }
        Ok(())
    }

    /// Renames a directory before its deletion, so that a part of it never passes for the whole.
    pub(super) fn move_to_trash(&self, path: &Path) -> Result<PathBuf, VolumeError> {
        let aside = self.trash();
        fs::rename(path, &aside).map_err(failed("remove", path))?;
        sync_parent(path)?;
        Ok(aside)
    }

    /// Deletes the staged and replaced data of a volume that a user has removed.
    pub(in crate::volumes) fn remove_restores(&self, name: &str) -> Result<(), VolumeError> {
        let directory = self.restores_of(name);
        for (entry, path) in entries(&directory).map_err(failed("read", &directory))? {
            // A damaged image belongs to the node's replica.
            if SnapshotKind::of(&entry) != SnapshotKind::Damaged {
                self.discard(&self.move_to_trash(&path)?);
            }
        }

        // A new restore may already use it.
        let _ = fs::remove_dir(directory);
        Ok(())
    }

    /// Fails if the volume's directory holds snapshots that only a user may delete.
    pub(in crate::volumes) fn refuse_snapshots(
        &self,
        name: &str,
        directory: &Path,
    ) -> Result<(), VolumeError> {
        let image = Image::at(directory);
        if !image.exists() {
            return Ok(());
        }

        self.mount_top(&image).map_err(in_image(name))?;
        refuse_lasting(name, &subvolumes(&image).map_err(in_image(name))?)
    }

    /// Fails if the node has data that a restore has replaced. It is listed only beside a copy.
    pub(in crate::volumes) fn refuse_replaced(&self, name: &str) -> Result<(), VolumeError> {
        refuse_lasting(name, &self.replaced_volumes(name)?)
    }
}

fn refuse_lasting(name: &str, all: &[Stored]) -> Result<(), VolumeError> {
    match all
        .iter()
        .find(|stored| !stored.is(SnapshotKind::Migration) && !stored.is(SnapshotKind::Deployment))
    {
        None => Ok(()),
        Some(Stored { name: snapshot, .. }) => Err(VolumeError::Snapshot(format!(
            "this node's earlier copy of volume {name} has a snapshot; if you do not need it, run \
             \"shoal volume snapshot rm {name} {snapshot}\""
        ))),
    }
}

pub(super) fn before_restore(epoch: u64) -> String {
    format!("{}{epoch}", SnapshotKind::Restore.prefix())
}

fn subvolumes(image: &Image) -> io::Result<Vec<Stored>> {
    let mut found = Vec::new();
    for (name, path) in entries(&image.snapshots())? {
        if name.starts_with('.') {
            continue;
        }

        let created = match btrfs::info(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            info => info?.created,
        };
        found.push(Stored {
            name,
            created,
            path,
            image: Some(image.clone()),
        });
    }
    Ok(found)
}

/// Deletes the image's expired snapshots.
pub(super) fn expire(image: &Image, now: Timestamp, is_full: bool) -> io::Result<()> {
    expired(&subvolumes(image)?, now, is_full)
        .iter()
        .try_for_each(|stored| btrfs::delete(&stored.path))
}

/// Selects the expired snapshots. In a full image, all automatic snapshots expire early.
pub(super) fn expired(all: &[Stored], now: Timestamp, is_full: bool) -> Vec<&Stored> {
    let mut expired = Vec::new();
    for (kind, kept, lifetime) in [
        (SnapshotKind::Migration, MIGRATIONS_KEPT, MIGRATION_LIFETIME),
        (SnapshotKind::Deployment, DEPLOYMENTS_KEPT, Duration::MAX),
    ] {
        let mut found: Vec<_> = all.iter().filter(|stored| stored.is(kind)).collect();
        found.sort_by_key(|stored| (stored.created, &stored.name));

        if !is_full {
            let old = found.partition_point(|stored| now.since(stored.created) > lifetime);
            found.truncate(old.max(found.len().saturating_sub(kept)));
        }
        expired.extend(found);
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_or_surplus_migration_snapshots_expire() {
        let at = |hour| Timestamp::EPOCH.after(Duration::from_hours(hour));
        let stored = |name: &str, hour| Stored {
            name: name.to_owned(),
            created: at(hour),
            path: PathBuf::new(),
            image: None,
        };
        let mut all =
            Vec::from(["mine", "diverged-1", "before-restore-1"].map(|name| stored(name, 0)));
        all.extend([4, 2, 1, 3].map(|hour| stored("before-migration-1", hour)));

        for (now, is_full, last) in [(5, false, 1), (27, false, 2), (99, false, 4), (5, true, 4)] {
            let found = expired(&all, at(now), is_full);
            let times = found.iter().map(|stored| stored.created);
            assert!(times.eq((1..=last).map(at)), "{now}: {found:?}");
        }
    }
}

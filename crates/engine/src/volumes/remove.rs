//! Removes volumes. One rename moves a volume to `.removing`, where its files are deleted.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use shoal_storage::btrfs::Image;
use shoal_types::ContainerId;

use super::{REMOVED, REMOVING, VolumeError, Volumes, is_anonymous_name, make_dir, remove_tree};
use crate::json_file::{self, RecordError, failed};

impl Volumes {
    /// Removes the volume `name`, unless `users` returns containers that use it. `users` is called under the lock that creation
    /// takes, so no new user can appear in between.
    pub fn remove(&self, name: &str, users: impl Fn() -> Vec<String>) -> Result<(), VolumeError> {
        let _guard = self.locks.lock(name);
        match self.record(name).map(|record| record.plugin) {
            Ok(Some(plugin)) => {
                refuse_used(name, users())?;
                remove_mountpoint(&self.mountpoint(name))?;
                self.settle(name, &plugin)?;
                self.drivers.find(&plugin.driver)?.remove(name)?;
            }
            Err(VolumeError::NotFound { .. }) => {
                if let Some(driver) = self.plugin_with(name) {
                    return Ok(driver.remove(name)?);
                }
            }
            Ok(None) | Err(_) => {}
        }
        self.remove_copy(name, None, users)
    }

    /// Like [`Self::remove`], but does not call the volume's plugin. With `redundant`, removes the volume only if it has that epoch, and does not record a user's removal.
    pub(crate) fn remove_copy(
        &self,
        name: &str,
        redundant: Option<u64>,
        users: impl FnOnce() -> Vec<String>,
    ) -> Result<(), VolumeError> {
        let aside = {
            let _changing = self.changing.lock();
            let volume = self.get(name)?;
            if redundant.is_some_and(|epoch| epoch != volume.epoch) {
                return Ok(());
            }
            if redundant.is_some() && !self.is_untouched(name) {
                let name = name.to_owned();
                return Err(VolumeError::Touched { name });
            }
            if redundant.is_some() {
                self.refuse_replaced(name)?;
                self.refuse_snapshots(name, &self.dir.join(name))?;
            }
            refuse_used(name, users())?;
            if volume.has_options() {
                remove_mountpoint(&volume.mountpoint)?;
                json_file::remove(&self.mount_marker(name))?;
            }
            if volume.epoch != 0 && redundant.is_none() {
                let path = self.tombstone(name);
                let created = fs::create_dir_all(self.dir.join(REMOVED));
                let written = created.and_then(|()| fs::write(&path, volume.epoch.to_string()));
                // A full disk must not prevent the removal that would free it.
                if let Err(error) = written {
                    tracing::warn!(volume.name = name, %error, "failed to record the volume's removal");
                }
            }
            let aside = self.trash();
            let directory = self.dir.join(name);
            fs::rename(&directory, &aside).map_err(failed("remove", &directory))?;
            self.notify(name);
            aside
        };

        Image::at(&aside)
            .unmount()
            .map_err(failed("unmount", &aside))?;
        remove_tree(&aside)?;
        if redundant.is_none() {
            self.remove_restores(name)?;
        } else {
            self.expire_directories(name);
        }
        Ok(())
    }

    /// Returns an unused path in `.removing`. A volume's name may already have the maximum length.
    pub(super) fn trash(&self) -> PathBuf {
        self.dir
            .join(REMOVING)
            .join(format!("{:016x}", rand::random::<u64>()))
    }

    /// Deletes a temporary tree. Files that cannot be deleted, such as immutable ones, move to
    /// `.removing`, so that the path can be used again.
    pub(super) fn discard(&self, path: &Path) {
        let unmounted = Image::at(path).unmount();
        if let Err(error) = unmounted.and_then(|()| shoal_runtime::remove_tree(path)) {
            let aside = self.trash();
            let path = fs::rename(path, &aside).map_or(path, |()| &aside);
            tracing::warn!(path = %path.display(), %error, "failed to remove the leftovers of a volume; delete them manually");
        }
    }

    /// Empties or creates the temporary directory `name`.
    pub(super) fn clear(&self, name: &str) -> Result<(), VolumeError> {
        let path = self.dir.join(name);
        for (_, child) in super::protected::entries(&path).unwrap_or_default() {
            if Image::at(&child).exists() {
                self.discard(&child);
            }
        }
        self.discard(&path);

        if !path.exists() {
            make_dir(&path, 0o700).map_err(failed("create", &path))?;
        }
        Ok(())
    }

    /// Removes the volumes of the selected owners, continuing after errors. Returns the removed names and the errors.
    pub fn remove_owned(
        &self,
        is_owner: impl Fn(&ContainerId) -> bool,
    ) -> (Vec<String>, Vec<VolumeError>) {
        let volumes = match self.list_named(is_anonymous_name) {
            Ok(volumes) => volumes,
            Err(error) => return (Vec::new(), vec![error]),
        };
        let (mut removed, mut errors) = (Vec::new(), Vec::new());
        for volume in volumes {
            if !volume.owner.as_ref().is_some_and(&is_owner) {
                continue;
            }
            match self.remove(&volume.name, Vec::new) {
                Ok(()) => removed.push(volume.name),
                Err(VolumeError::NotFound { .. }) => {}
                Err(error) => errors.push(error),
            }
        }
        (removed, errors)
    }
}

fn refuse_used(name: &str, users: Vec<String>) -> Result<(), VolumeError> {
    if users.is_empty() {
        return Ok(());
    }
    let name = name.to_owned();
    Err(VolumeError::InUse { name, users })
}

/// Removes a volume's mount point. Fails without touching any data while a file system is mounted there.
fn remove_mountpoint(path: &Path) -> Result<(), RecordError> {
    use io::ErrorKind::{DirectoryNotEmpty, NotFound};
    match fs::remove_dir(path) {
        Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty) => Ok(()),
        result => result.map_err(failed("remove", path)),
    }
}

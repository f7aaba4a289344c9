//! Volumes that stand for a [directory of the host](shoal_types::host_path).
//!
//! The directory may be a mount point, so a restore cannot rename it. It saves the content in the
//! volume's otherwise empty `_data`, and overwrites the directory in place. The usual installation
//! then commits the epoch, and turns that `_data` into the snapshot of the replaced data.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use shoal_types::{
    host_path::{self, DIRECTORY_LABEL, SavedDirectory},
    text::error_chain,
};

use super::{
    refuse_busy,
    requests::copy,
    snapshots::before_restore,
    staging::{holds_epoch, move_durably},
};
use crate::{
    blueprint::{MountPoint, MountSource, VolumeUse},
    json_file::{self, failed},
    volumes::{Record, Volume, VolumeError, Volumes, check_name, forks::as_path},
};

/// A file next to `volume.json` with the epoch whose installation has begun to overwrite the
/// directory. While it exists, only `_data` has the previous content.
const OVERWRITING: &str = "overwriting";

#[derive(Serialize, Deserialize)]
struct Overwriting {
    epoch: u64,
}

impl Volume {
    /// Returns the host directory that the volume stands for.
    pub fn host_path(&self) -> Option<&Path> {
        let label = self.labels.get(DIRECTORY_LABEL);
        label
            .filter(|_| host_path::is_reserved(&self.name))
            .map(Path::new)
    }
}

impl Volumes {
    /// Creates or updates the volume of a saved directory.
    pub fn register_directory(
        &self,
        name: &str,
        saved: &SavedDirectory,
    ) -> Result<(), VolumeError> {
        check_name(name)?;
        let _changing = self.changing.lock();
        let (epoch, labels) = (saved.epoch, saved.labels.clone());
        match self.record(name) {
            Err(VolumeError::NotFound { .. }) => self.make_unchecked(
                name,
                &Record {
                    epoch,
                    ..Record::new(labels)
                },
            ),
            Ok(old)
                if old.epoch < epoch
                    || labels
                        .iter()
                        .any(|(key, value)| old.labels.get(key) != Some(value)) =>
            {
                // The assignments lag behind a restore.
                let epoch = epoch.max(old.epoch);
                self.replace_record(
                    name,
                    &Record {
                        labels,
                        epoch,
                        ..old
                    },
                )
            }
            other => other.map(drop),
        }
    }

    /// Returns a test for the mounts through which a container uses a volume or an absolute path.
    pub(crate) fn mount_test<'a>(&self, name: &'a str) -> impl Fn(&MountPoint) -> bool + use<'a> {
        let volume = host_path::is_reserved(name)
            .then(|| self.get(name).ok())
            .flatten();
        move |mount| {
            let own = as_path(name).or_else(|| volume.as_ref()?.host_path());
            let paths = mount.host_path().zip(own);
            mount.volume_name() == Some(name)
                || paths.is_some_and(|(source, own)| host_path::reaches(source, own))
        }
    }

    /// Rewrites the mounts of the volume's directory to name the volume, which a trial replaces.
    pub fn mount_by_name(&self, name: &str, mounts: &mut [MountPoint]) {
        let Ok(volume) = self.get(name) else { return };
        for mount in mounts {
            let paths = mount.host_path().zip(volume.host_path());
            if let Some(subpath) = paths.and_then(|(source, own)| source.strip_prefix(own).ok()) {
                mount.source = MountSource::Volume(VolumeUse {
                    name: name.to_owned(),
                    subpath: subpath.display().to_string(),
                    ..VolumeUse::default()
                });
            }
        }
    }

    /// Returns what the copy of a plain volume or of an absolute path reads. Only the latter may be
    /// a file, or missing.
    pub(crate) fn readable(&self, name: &str) -> Result<PathBuf, VolumeError> {
        if let Some(path) = as_path(name) {
            self.refuse_torn_path(path)?;
            return if path.try_exists().map_err(failed("open", path))? {
                self.resolve_for(path, true)
            } else {
                Ok(path.to_owned())
            };
        }

        let volume = self.get(name)?;
        if volume.has_file_system() {
            return Err(VolumeError::NotLocal { name: volume.name });
        }
        let Some(path) = volume.host_path() else {
            return Ok(volume.mountpoint);
        };
        if self.marker(name).exists() {
            return Err(unusable(path, "is only partly restored; restore it again"));
        }
        self.refuse_unmounted(path)?;
        self.resolve(path)
    }

    fn refuse_unmounted(&self, path: &Path) -> Result<(), VolumeError> {
        self.host_paths()
            .find_missing_disk(path)
            .map_or(Ok(()), |problem| Err(unusable(path, &problem)))
    }

    /// Fails if the mount leads to a directory that has a mix of restored and previous files.
    pub(crate) fn refuse_torn(&self, mount: &MountPoint) -> Result<(), VolumeError> {
        mount
            .host_path()
            .map_or(Ok(()), |path| self.refuse_torn_path(path))
    }

    fn refuse_torn_path(&self, path: &Path) -> Result<(), VolumeError> {
        let mut torn =
            self.list_named(|name| host_path::is_reserved(name) && self.marker(name).exists())?;
        torn.retain(|volume| {
            volume
                .host_path()
                .is_some_and(|own| host_path::reaches(path, own))
        });
        torn.first().map_or(Ok(()), |Volume { name, .. }| {
            Err(unusable(
                path,
                &format!("is only partly restored; restore volume {name} again"),
            ))
        })
    }

    fn marker(&self, name: &str) -> PathBuf {
        self.dir.join(name).join(OVERWRITING)
    }

    fn resolve(&self, path: &Path) -> Result<PathBuf, VolumeError> {
        self.resolve_for(path, false)
    }

    fn resolve_for(&self, path: &Path, is_fork: bool) -> Result<PathBuf, VolumeError> {
        let real = fs::canonicalize(path).map_err(failed("open", path))?;
        let own = fs::canonicalize(&self.dir).map_err(failed("open", &self.dir))?;
        let mounts = shoal_runtime::own_mounts_below(&real).map_err(failed("read", path))?;

        let is_supported = real.is_dir() || (is_fork && real.is_file());
        let problem = if !is_supported {
            "is not a directory; mount the directory that has it"
        } else if !host_path::is_data(&real) || host_path::overlap(&real, &own) {
            "leads to files of the system or of Shoal; mount another directory"
        } else if !mounts.is_empty() {
            "contains a mount point; mount each file system separately"
        } else {
            return Ok(real);
        };
        if is_fork {
            return Err(unusable(path, problem));
        }
        Err(unusable(
            path,
            &format!("{problem}, or use \"shoal backup exclude\""),
        ))
    }

    /// Like [`Self::install`], for a host directory. After a crash, a repetition completes it.
    pub(super) fn install_directory(
        &self,
        name: &str,
        epoch: u64,
        labels: &BTreeMap<String, String>,
        is_used: &dyn Fn() -> bool,
    ) -> Result<(), VolumeError> {
        let reserved = || VolumeError::Reserved {
            name: name.to_owned(),
        };
        let path = Path::new(labels.get(DIRECTORY_LABEL).ok_or_else(reserved)?);
        // The directories of two volumes may be nested. No volume has this name.
        let _turn = self.operations.lock("/");
        self.record_before(name, epoch)?;

        let staged = self.restore_at(name, epoch);
        if !holds_epoch(&staged, epoch) {
            return self
                .install(name, epoch, labels, is_used)
                .map(|()| self.clear_data(name));
        }

        self.register_directory(
            name,
            &SavedDirectory {
                epoch: 0,
                labels: labels.clone(),
            },
        )?;
        let opened = refuse_busy(name, is_used()).and_then(|()| {
            self.refuse_unmounted(path)?;
            fs::create_dir_all(path).map_err(failed("create", path))?;
            self.resolve(path)
        });
        if opened.is_err()
            && let Some(begun) = json_file::read::<Overwriting>(&self.marker(name))?
        {
            self.keep_content(name, begun.epoch)?;
        }
        let directory = opened?;
        self.save_content(name, epoch, &directory)
            .inspect_err(|_| self.clear_data(name))?;

        let result = refuse_busy(name, is_used())
            .and_then(|()| copy(&staged.join("_data"), &directory, true))
            .and_then(|()| self.install(name, epoch, labels, is_used));
        if result.is_err() && self.marker(name).exists() {
            self.revert(name, epoch, &directory)?;
        }
        self.clear_data(name);
        result
    }

    /// Copies the directory to `_data`, unless an interrupted attempt has done so.
    fn save_content(&self, name: &str, epoch: u64, directory: &Path) -> Result<(), VolumeError> {
        let (marker, data) = (self.marker(name), self.mountpoint(name));
        match json_file::read::<Overwriting>(&marker)? {
            Some(begun) if begun.epoch == epoch => return Ok(()),
            Some(abandoned) => self.keep_content(name, abandoned.epoch)?,
            None => {}
        }

        fs::create_dir_all(&data).map_err(failed("create", &data))?;
        copy(directory, &data, true)?;
        Ok(json_file::write_durably(&marker, &Overwriting { epoch })?)
    }

    fn revert(&self, name: &str, epoch: u64, directory: &Path) -> Result<(), VolumeError> {
        if let Err(error) = copy(&self.mountpoint(name), directory, true) {
            self.keep_content(name, epoch)?;
            let (error, snapshot) = (error_chain(&error), before_restore(epoch));
            let problem = format!(
                "is only partly restored ({error}); the snapshot {snapshot} has its previous content"
            );
            return Err(unusable(directory, &problem));
        }

        let marker = self.marker(name);
        json_file::remove(&marker)?;
        Ok(json_file::sync_parent(&marker)?)
    }

    /// Turns the content from before an unfinished installation into its snapshot, at most once.
    fn keep_content(&self, name: &str, epoch: u64) -> Result<(), VolumeError> {
        self.discard_staged(name, epoch)?;
        let (data, kept) = (
            self.mountpoint(name),
            self.restore_at(name, epoch).join("_data"),
        );
        if kept.exists() || !data.exists() {
            return Ok(());
        }
        move_durably(&data, &kept)
    }

    /// Frees the space of `_data`, unless it has the only copy of the previous content.
    fn clear_data(&self, name: &str) {
        if !self.marker(name).exists() {
            self.discard(&self.mountpoint(name));
        }
    }
}

fn unusable(path: &Path, problem: &str) -> VolumeError {
    VolumeError::Snapshot(format!("the host path {} {problem}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::spawn::blocking;

    const NAME: &str = "app_data.host-path-00000000";

    /// Runs `test` on a directory whose file `rows` says "old". The epochs 2 and 3 are staged.
    async fn with_directory(test: fn(&Volumes, &Path, &BTreeMap<String, String>)) {
        blocking(move || {
            let root = tempfile::tempdir().unwrap();
            let volumes = Arc::new(Volumes::open(root.path().join("volumes")).unwrap());
            let path = root.path().join("data");
            fs::create_dir(&path).unwrap();
            fs::write(path.join("rows"), "old").unwrap();

            let labels = [(DIRECTORY_LABEL.to_owned(), path.display().to_string())].into();
            let saved = SavedDirectory { epoch: 1, labels };
            volumes.register_directory(NAME, &saved).unwrap();
            for epoch in [2, 3] {
                let staging = volumes.begin_staging(NAME, epoch, false, 0).unwrap();
                fs::write(staging.path().join("rows"), "new").unwrap();
                staging.commit().unwrap();
            }
            test(&volumes, &path, &saved.labels);
        })
        .await;
    }

    fn rows(directory: &Path) -> String {
        fs::read_to_string(directory.join("rows")).unwrap()
    }

    fn replaced(volumes: &Volumes, epoch: u64) -> String {
        rows(
            &volumes
                .stored_snapshot(NAME, &before_restore(epoch))
                .unwrap()
                .path
                .join("_data"),
        )
    }

    fn crash(volumes: &Volumes, path: &Path) {
        volumes.save_content(NAME, 2, path).unwrap();
        fs::write(path.join("rows"), "torn").unwrap();
        assert!(volumes.readable(NAME).is_err());

        let options = [("o", "bind"), ("device", path.to_str().unwrap())];
        let options = options
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
        let mount = MountPoint {
            source: MountSource::Volume(VolumeUse {
                options,
                ..VolumeUse::default()
            }),
            target: "/data".into(),
            read_only: false,
        };
        assert!(volumes.refuse_torn(&mount).is_err());
    }

    #[tokio::test]
    async fn an_interrupted_restore_is_completed_and_keeps_the_previous_content() {
        with_directory(|volumes, path, labels| {
            crash(volumes, path);
            for _ in 0..2 {
                volumes
                    .install_directory(NAME, 2, labels, &|| false)
                    .unwrap();
                assert_eq!(
                    [rows(&volumes.readable(NAME).unwrap()), replaced(volumes, 2)],
                    ["new", "old"]
                );
            }
        })
        .await;
    }

    #[tokio::test]
    async fn the_content_from_before_an_abandoned_restore_survives_the_next_one() {
        with_directory(|volumes, path, labels| {
            crash(volumes, path);
            volumes
                .install_directory(NAME, 3, labels, &|| false)
                .unwrap();
            assert_eq!(
                [replaced(volumes, 2), replaced(volumes, 3)],
                ["old", "torn"]
            );
        })
        .await;
    }

    #[tokio::test]
    async fn a_failed_restore_returns_the_previous_content() {
        with_directory(|volumes, path, labels| {
            volumes
                .install_directory(NAME, 2, labels, &|| rows(path) == "new")
                .unwrap_err();
            assert_eq!(rows(&volumes.readable(NAME).unwrap()), "old");
        })
        .await;
    }

    #[tokio::test]
    async fn the_volume_cannot_be_mounted_or_forged_and_its_removal_keeps_the_directory() {
        with_directory(|volumes, path, labels| {
            let none = BTreeMap::new();
            volumes.ensure(NAME, &none, &none, None).unwrap_err();
            volumes.remove(NAME, Vec::new).unwrap();
            assert_eq!(rows(path), "old");

            volumes
                .claim(NAME, 1, shoal_types::object::FirstUse::Create, labels)
                .unwrap_err();
            assert_eq!(
                volumes
                    .ensure("other", labels, &none, None)
                    .unwrap()
                    .host_path(),
                None
            );
        })
        .await;
    }
}

//! The changes of a merge: the home's copy gets files, and the other copies get new names.

use std::{fs, os::fd::AsRawFd, path::Path};

use rustix::fs::{CWD, Mode, OFlags, RenameFlags, renameat_with};

use super::{
    MAKING, MERGING, NAME_LIMIT, Record, Volume, VolumeError, Volumes, make_dir, remove_tree,
};
use crate::json_file::{self, failed, sync_parent};

/// The staging directory in an image. The name is fixed, so that a merge deletes the leftovers of
/// an interrupted one.
const STAGING: &str = ".shoal-merge";

impl Volumes {
    /// Calls `work` with a temporary directory on the file system of the volumes.
    pub(crate) fn with_staging<T>(&self, work: impl FnOnce(&Path) -> T) -> Result<T, VolumeError> {
        let staging = self
            .dir
            .join(MAKING)
            .join(format!(".merge-{:016x}", rand::random::<u64>()));
        make_dir(&staging, 0o700).map_err(failed("create", &staging))?;

        let result = work(&staging);
        self.discard(&staging);
        Ok(result)
    }

    /// Like [`Self::with_staging`], for an image. btrfs cannot rename a file between subvolumes.
    pub(crate) fn with_staging_inside<T>(
        &self,
        volume: &Volume,
        work: impl FnOnce(&Path) -> T,
    ) -> Result<T, VolumeError> {
        let _guard = self.operations.lock(&volume.name);
        self.mount(&volume.name)?;
        let outer = volume.files().join(STAGING);
        remove_tree(&outer)?;

        // A container could replace either directory with a symbolic link. The inner one gets the
        // archive's mode, so the outer one keeps other users out.
        let create = || {
            let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            rustix::fs::mkdir(&outer, Mode::RWXU)?;
            let parent = rustix::fs::open(&outer, flags, Mode::empty())?;
            // The files must not inherit the volume's default ACL, if it has one.
            let _ = rustix::fs::fremovexattr(&parent, "system.posix_acl_default");
            rustix::fs::mkdirat(&parent, "files", Mode::RWXU)?;
            rustix::fs::openat(&parent, "files", flags, Mode::empty())
        };
        let inner = create().map_err(|errno| failed("create", &outer)(errno.into()))?;

        let result = work(Path::new(&format!("/proc/self/fd/{}", inner.as_raw_fd())));
        remove_tree(&outer)?;
        Ok(result)
    }

    /// Records that the copy has data of its own, so that no move replaces or deletes it.
    pub(crate) fn mark_changed(&self, name: &str) -> Result<(), VolumeError> {
        self.mark_touched(name)?;
        self.mark_task_data(name)?;
        self.notify(name);
        Ok(())
    }

    /// Makes a concurrent [`Self::set_aside`] fail, because a container is about to use the volume.
    pub(super) fn cancel_merge(&self, name: &str) -> Result<(), VolumeError> {
        let marker = self.dir.join(name).join(MERGING);
        if marker.exists() {
            json_file::remove(&marker)?;
        }
        Ok(())
    }

    /// Renames a merged copy, and returns its new name. Returns `None` and keeps the name if
    /// `is_unchanged` returns false, or a container starts in the meantime.
    pub(crate) fn set_aside(
        &self,
        name: &str,
        is_unchanged: impl FnOnce() -> bool,
    ) -> Result<Option<String>, VolumeError> {
        let record = self.record(name)?;
        self.mark_task_data(name)?;

        let directory = self.dir.join(name);
        let marker = directory.join(MERGING);
        fs::write(&marker, "").map_err(failed("create", &marker))?;
        let is_unchanged = is_unchanged();

        let _changing = self.changing.lock();
        if fs::remove_file(&marker).is_err() || !is_unchanged {
            return Ok(None);
        }

        let suffix = format!(".merged-{:08x}", rand::random::<u32>());
        let kept = format!(
            "{}{suffix}",
            &name[..name.len().min(NAME_LIMIT - suffix.len())]
        );
        renameat_with(
            CWD,
            &directory,
            CWD,
            self.dir.join(&kept),
            RenameFlags::NOREPLACE,
        )
        .map_err(|errno| failed("rename", &directory)(errno.into()))?;
        self.notify(name);
        sync_parent(&directory)?;

        self.replace_record(&kept, &Record { epoch: 0, ..record })?;
        Ok(Some(kept))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_copy_is_set_aside_only_if_it_is_unchanged_and_unused() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path().to_owned()).unwrap();
        let none = BTreeMap::new();
        let start = || volumes.ensure("data", &none, &none, None);
        fs::write(start().unwrap().mountpoint.join("photo"), "").unwrap();

        assert_eq!(volumes.set_aside("data", || false).unwrap(), None);
        assert_eq!(volumes.set_aside("data", || start().is_ok()).unwrap(), None);

        let kept = volumes.set_aside("data", || true).unwrap().unwrap();
        assert!(volumes.get("data").is_err());
        assert!(volumes.belongs_to_service(&volumes.get(&kept).unwrap()));
    }
}

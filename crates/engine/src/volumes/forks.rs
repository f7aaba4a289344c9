//! Turns captured copies into the volumes of a fork, and measures the space for them.
//!
//! A capture for a fork stores no snapshot: one rename makes the copy a plain volume. The removal
//! of the fork's stack cancels the capture and waits for it.

use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use shoal_image::DiskSpace;
use shoal_types::{
    fork::COPY_SUBPATH,
    project_files::SINGLE_FILE,
    text::error_chain,
    wire::capture::{Space, Target},
};
use tokio_util::sync::CancellationToken;

use super::{
    FixedCopy, Record, VolumeError, Volumes, check_name, refuse_reserved, seed::SEEDED_LABEL,
    transfer, write_record,
};
use crate::json_file::{failed, sync_parent};

/// Forks leave this much free, or a tenth of a small disk.
const RESERVE: Space = Space {
    bytes: 1 << 30,
    inodes: 50_000,
};

impl Volumes {
    /// Returns the space that a plain copy of a volume or of an absolute host path occupies.
    pub fn copy_size(&self, source: &str) -> Result<Space, VolumeError> {
        let path = if self.is_image(source) {
            self.mount(source)?;
            self.get(source)?.files()
        } else {
            self.readable(source)?
        };

        let (bytes, inodes) = match fs::metadata(&path) {
            Ok(file) if file.is_file() => (file.blocks().saturating_mul(512), 1),
            _ => shoal_fs::tree_usage(&path).map_err(failed("read", &path))?,
        };
        Ok(Space { bytes, inodes })
    }

    /// Returns the space that the volumes of forks may still use.
    pub fn room_for_copies(&self) -> Space {
        above_reserve(DiskSpace::of(&self.dir).unwrap_or_default())
    }

    /// Like [`Self::room_for_copies`], but for all that a container writes. Its own files and its
    /// logs may be on other file systems.
    pub fn room_for_forks(&self) -> Space {
        let others = ["containers", ""].map(|name| DiskSpace::of(&self.dir.with_file_name(name)));
        let others = others.into_iter().flatten().map(above_reserve);
        others.fold(self.room_for_copies(), |least, other| Space {
            bytes: least.bytes.min(other.bytes),
            inodes: least.inodes.min(other.inodes),
        })
    }

    /// Makes `copy` of `source` the new plain volume `target`, which appears whole or not at all.
    pub fn install_copy(
        self: &Arc<Self>,
        source: &str,
        copy: FixedCopy,
        target: &Target,
        cancelled: &CancellationToken,
    ) -> Result<(), VolumeError> {
        let name = &target.name;
        check_name(name)?;
        refuse_reserved(name)?;

        let scratch = self.scratch()?;
        let opened = File::open(scratch.path()).map_err(failed("open", scratch.path()))?;
        let staged = scratch.path().join("volume");
        let mut data = self.create_storage(name, &staged, false, 0)?;
        data.extend(as_path(source).map(|_| COPY_SUBPATH));

        let take = |from: &Path| fs::rename(from, &data).map_err(failed("create", &data));
        match copy {
            FixedCopy::Directory(own) => take(own.path())?,
            FixedCopy::File(own) => take(&own.path().join(SINGLE_FILE))?,
            // A writable snapshot would share the space of the source's image.
            FixedCopy::Snapshot(capture) => transfer::copy(capture.path(), &data, true, cancelled)
                .map_err(|error| VolumeError::Snapshot(error_chain(&error)))?,
        }

        // If the service has emptied its volume, a deployment must not fill the copy either.
        let mut record = Record::new(target.labels.clone());
        let seeded = self
            .record(source)
            .ok()
            .and_then(|mut own| own.labels.remove_entry(SEEDED_LABEL));
        record.labels.extend(seeded);
        write_record(&staged.join("volume.json"), &record)
            .and_then(|()| Ok(rustix::fs::syncfs(opened)?))
            .map_err(failed("write", &staged))?;

        let (_changing, directory) = (self.changing.lock(), self.dir.join(name));
        renameat_with(CWD, &staged, CWD, &directory, RenameFlags::NOREPLACE)
            .map_err(|errno| failed("create", &directory)(errno.into()))?;
        self.notify(name);
        Ok(sync_parent(&directory)?)
    }
}

/// As in `--volume`, a source that starts with a slash is a path of the host.
pub(super) fn as_path(source: &str) -> Option<&Path> {
    source.starts_with('/').then(|| Path::new(source))
}

/// A total of 0 means that the file system has no known limit.
fn above_reserve(disk: DiskSpace) -> Space {
    let spare = |free: u64, total: u64, reserve: u64| match total {
        0 => u64::MAX,
        _ => free.saturating_sub(reserve.min(total / 10)),
    };
    Space {
        bytes: spare(disk.free, disk.total, RESERVE.bytes),
        inodes: spare(disk.free_inodes, disk.inodes, RESERVE.inodes),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn a_copy_is_moved_into_place_and_replaces_no_volume() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Arc::new(Volumes::open(root.path().join("volumes")).unwrap());
        let labels = |key: &str| {
            BTreeMap::from([key, SEEDED_LABEL].map(|key| (key.to_owned(), String::new())))
        };
        volumes
            .ensure("data", &labels("source"), &BTreeMap::new(), None)
            .unwrap();
        let install = |name: &str| {
            let scratch = Arc::new(volumes.scratch().unwrap());
            let inode = fs::metadata(scratch.path()).unwrap().ino();
            let target = Target {
                name: name.to_owned(),
                labels: [("fork".to_owned(), String::new())].into(),
            };
            volumes
                .install_copy(
                    "data",
                    FixedCopy::Directory(scratch),
                    &target,
                    &CancellationToken::new(),
                )
                .map(|()| inode)
        };

        let inode = install("copy").unwrap();
        install("copy").unwrap_err();
        install("data").unwrap_err();

        let copy = volumes.get("copy").unwrap();
        assert_eq!(fs::metadata(copy.mountpoint).unwrap().ino(), inode);
        assert_eq!(copy.labels, labels("fork"));
        assert_eq!(fs::read_dir(volumes.scratch_parent()).unwrap().count(), 0);
    }

    #[test]
    fn sizes_omit_holes_and_the_data_root_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path().join("volumes")).unwrap();
        fs::create_dir(root.path().join("data")).unwrap();
        File::create(root.path().join("data/sparse"))
            .unwrap()
            .set_len(1 << 30)
            .unwrap();

        let size = |name| volumes.copy_size(root.path().join(name).to_str().unwrap());
        for name in ["data", "data/sparse", "missing"] {
            assert!(size(name).unwrap().bytes < 1 << 20, "{name}");
        }
        size("").unwrap_err();
    }

    #[test]
    fn the_reserve_shrinks_with_the_disk() {
        let spare = |total, free| {
            above_reserve(DiskSpace {
                total,
                free,
                ..DiskSpace::default()
            })
        };
        assert_eq!(spare(100 << 30, 3 << 30).bytes, 2 << 30);
        assert_eq!(spare(1000, 300).bytes, 200);
        assert_eq!(
            spare(1000, 50),
            Space {
                bytes: 0,
                inodes: u64::MAX
            }
        );
    }
}

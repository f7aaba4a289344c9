//! Recognises a host path that has lost the files which services have used there.
//!
//! Compose creates a missing directory. That suits a first start, but after a move of the directory
//! or with an unmounted disk, a database would start again without its data. The node therefore
//! records which services have mounted each path, and on which file system it was.

use std::{
    fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_fs::Durability;
use shoal_image::Digest;
use shoal_runtime::boot_id;
use shoal_types::{ServiceId, behavior::is_disposable};
use tracing::warn;

use super::Volumes;

const MAX_RECORDS: usize = 4096;
/// A record with this many services drops those that have no task on the node.
const MAX_SERVICES: usize = 32;

const VANISHED: &str = "no longer exists. Move it back, restore it, or deploy its new path. \
                        To start without its files, create it";

/// The records of a node, with one file for each path. All methods block.
#[derive(Debug, Clone)]
pub struct HostPaths(PathBuf);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    services: Vec<ServiceId>,
    mount_point: PathBuf,
    /// For a temporary path, the boot to which the record applies.
    boot: Option<String>,
}

impl Volumes {
    pub fn host_paths(&self) -> HostPaths {
        HostPaths(self.dir.join(".host-paths"))
    }
}

impl HostPaths {
    /// Continues a sentence about `path`, if its disk is missing, or if it has vanished since one
    /// of `services` has mounted it.
    pub fn find_problem(&self, path: &Path, services: &[ServiceId]) -> Option<String> {
        let users = self.read(path).services;
        if users.is_empty() {
            return None;
        }

        self.find_missing_disk(path).or_else(|| {
            users.iter().find(|id| services.contains(id))?;
            let is_lost = !is_expendable(path) && !path.try_exists().ok()?;
            is_lost.then(|| VANISHED.to_owned())
        })
    }

    /// Like [`Self::find_problem`], only for a file system that is no longer mounted.
    pub(super) fn find_missing_disk(&self, path: &Path) -> Option<String> {
        // This comes first, because it triggers an automount.
        let is_empty = Self::is_empty(path);
        let (recorded, current) = (
            self.read(path).mount_point,
            path.ancestors().find_map(mount_point)?,
        );
        if current == recorded || !recorded.starts_with(&current) {
            return None;
        }

        // Older files were hidden below the mount. Newer ones are the user's replacement for the disk.
        let changed_at = |path: &Path| {
            fs::metadata(path)
                .ok()
                .map(|own| (own.ctime(), own.ctime_nsec()))
        };
        let is_replaced = !is_empty && changed_at(path) > changed_at(&self.file(path));
        (!is_replaced).then(|| {
            format!(
                "lacks its files, because nothing is mounted at {}. Mount that file system \
                 again. To use the path without it, create a file there",
                recorded.display()
            )
        })
    }

    pub fn is_empty(directory: &Path) -> bool {
        fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none())
    }

    /// Records that `service` has mounted `path`. `current` has the services with tasks on the node.
    pub fn remember(&self, path: &Path, service: ServiceId, current: &[ServiceId]) {
        static WRITING: Mutex<()> = Mutex::new(());

        // An adopted container may still have the directory that has vanished from the host.
        let (None, Some(mount_point)) = (self.find_problem(path, current), mount_point(path))
        else {
            return;
        };
        let boot = boot_of(path);

        let _turn = WRITING.lock();
        let old = self.read(path);
        let mut new = Record {
            mount_point,
            boot,
            ..old.clone()
        };
        if !new.services.contains(&service) {
            // The jobs of each deployment are new services.
            if new.services.len() >= MAX_SERVICES {
                new.services.retain(|id| current.contains(id));
            }
            new.services.push(service);
        }

        if new != old
            && let Err(error) = self.write(path, &new)
        {
            warn!(path = %path.display(), %error, "failed to record a host path");
        }
    }

    /// Returns the file with the record of `path`.
    pub fn file(&self, path: &Path) -> PathBuf {
        let path: PathBuf = path.components().collect();
        self.0.join(Digest::of(path.as_os_str().as_bytes()).hex())
    }

    fn read(&self, path: &Path) -> Record {
        let bytes = fs::read(self.file(path)).unwrap_or_default();
        let record: Record = serde_json::from_slice(&bytes).unwrap_or_default();
        if record.boot.as_ref().is_none_or(|boot| *boot == boot_id()) {
            record
        } else {
            Record::default()
        }
    }

    fn write(&self, path: &Path, record: &Record) -> io::Result<()> {
        fs::create_dir_all(&self.0)?;
        let mut files: Vec<_> = fs::read_dir(&self.0)?.flatten().collect();
        if files.len() >= MAX_RECORDS {
            files.sort_by_cached_key(|file| file.metadata().and_then(|own| own.modified()).ok());
            files[..=files.len() - MAX_RECORDS]
                .iter()
                .try_for_each(|file| fs::remove_file(file.path()))?;
        }

        let bytes = serde_json::to_vec(record)?;
        shoal_fs::replace(&self.file(path), &bytes, Durability::Unflushed)
    }
}

/// Returns whether `path` is a cache or a log directory that a user has cleaned up. A parent that is
/// called `cache` does not count, because a fast disk often has that name.
fn is_expendable(path: &Path) -> bool {
    let is_named = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        is_disposable(&name) && path.parent().is_some_and(Path::exists)
    };
    let logs = path
        .parent()
        .filter(|above| above.ends_with("log") || above.ends_with("logs"));
    is_named(path) || logs.is_some_and(is_named) || path.starts_with("/var/cache")
}

/// Returns the topmost directory of the file system that has `path`.
fn mount_point(path: &Path) -> Option<PathBuf> {
    let device = |path: &Path| fs::metadata(path).ok().map(|own| own.dev());
    let real = fs::canonicalize(path).ok()?;

    // On an overlay file system, files have another device than their directories.
    let directory = real.ancestors().find(|above| above.is_dir())?;
    let own = device(directory);
    directory
        .ancestors()
        .take_while(|above| device(above) == own)
        .last()
        .map(Path::to_owned)
}

/// Returns the ID of this boot if `path` may not outlast it.
fn boot_of(path: &Path) -> Option<String> {
    let is_in_memory = statfs(path).is_ok_and(|own| own.filesystem_type() == TMPFS_MAGIC);
    (is_in_memory || path.starts_with("/tmp")).then(boot_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_caches_and_logs_may_vanish() {
        let root = tempfile::tempdir().unwrap();
        for (path, expected) in [
            ("cache", true),
            ("logs/nginx", true),
            ("/var/cache/app", true),
            ("data", false),
            ("cache/appdata", false),
            ("moved/logs/nginx", false),
        ] {
            assert_eq!(is_expendable(&root.path().join(path)), expected, "{path}");
        }
    }
}

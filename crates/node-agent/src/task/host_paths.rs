//! Keeps a project's task from starting on an empty substitute for one of its host paths.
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
use sha2::{Digest, Sha256};
use shoal_fs::Durability;
use shoal_types::{
    ContainerId, Desired, ServiceId, behavior::is_disposable, host_path, object::Task,
    wire::Assignments,
};
use tracing::warn;

use crate::saved::boot_id;

const MAX_RECORDS: usize = 4096;
/// A record with this many services drops those that have no task on the node.
const MAX_SERVICES: usize = 32;
/// A reboot may empty these directories.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

/// The records of a node, with one file for each path.
#[derive(Debug, Clone)]
pub(crate) struct HostPaths(pub(crate) PathBuf);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Record {
    services: Vec<ServiceId>,
    mount_point: PathBuf,
    /// For a temporary path, the boot to which the record applies.
    boot: Option<String>,
}

impl HostPaths {
    /// Fails if a path has vanished since the task's service, or another one in `set`, has mounted
    /// it. Removing those services therefore allows a new start. Blocks.
    pub(crate) fn check(&self, task: &Task, set: &Assignments) -> Result<(), String> {
        for (path, _) in mounted_by(task) {
            let record = self.read(path);
            let others = set
                .tasks
                .iter()
                .filter(|other| other.desired != Desired::Remove);
            let mut users = others.map(|other| other.service).chain([task.service]);

            if users.any(|service| record.services.contains(&service))
                && let Some(problem) = find_problem(path, &record.mount_point)
            {
                return Err(format!("the host path {} {problem}", path.display()));
            }
        }
        Ok(())
    }

    /// Records the paths of a task that has a container. Blocks.
    pub(crate) fn remember(&self, task: &Task, set: &Assignments) {
        static WRITING: Mutex<()> = Mutex::new(());

        // An adopted container may still have the directory that has vanished from the host.
        if self.check(task, set).is_err() {
            return;
        }

        for (path, _) in
            mounted_by(task).filter(|(path, read_only)| !(*read_only && is_empty(path)))
        {
            let Some(mount_point) = mount_point(path) else {
                continue;
            };
            let boot = boot_of(path);

            let _turn = WRITING.lock();
            let old = self.read(path);
            let mut new = Record {
                mount_point,
                boot,
                ..old.clone()
            };
            if !new.services.contains(&task.service) {
                // The jobs of each deployment are new services, which must not displace the others.
                if new.services.len() >= MAX_SERVICES {
                    new.services
                        .retain(|id| set.tasks.iter().any(|other| other.service == *id));
                }
                new.services.push(task.service);
            }

            if new != old
                && let Err(error) = self.write(path, &new)
            {
                warn!(path = %path.display(), %error, "failed to record a host path");
            }
        }
    }

    /// Returns the file with the record of `path`.
    pub(crate) fn file(&self, path: &Path) -> PathBuf {
        let path: PathBuf = path.components().collect();
        let digest = Sha256::digest(path.as_os_str().as_bytes());
        self.0
            .join(ContainerId::from_random(digest.into()).as_str())
    }

    fn read(&self, path: &Path) -> Record {
        let bytes = fs::read(self.file(path)).unwrap_or_default();
        let (services, mount_point, boot) = serde_json::from_slice(&bytes).unwrap_or_default();
        let record = Record {
            services,
            mount_point,
            boot,
        };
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

        let bytes = serde_json::to_vec(&(&record.services, &record.mount_point, &record.boot))?;
        shoal_fs::replace(&self.file(path), &bytes, Durability::Unflushed)
    }
}

/// Returns the host paths that may have a project's files, each with whether it is read-only.
pub(crate) fn mounted_by(task: &Task) -> impl Iterator<Item = (&Path, bool)> {
    let mounts = task
        .spec
        .container
        .mounts
        .iter()
        .filter(|_| task.extensions.compose);
    mounts
        .filter_map(|mount| Some((host_path::of_mount(&mount.kind)?, mount.read_only)))
        .filter(|(path, _)| host_path::is_data(path))
}

fn find_problem(path: &Path, recorded: &Path) -> Option<String> {
    let is_missing = matches!(path.try_exists(), Ok(false));
    if !(is_missing || is_empty(path)) {
        return None;
    }

    let current = path.ancestors().find_map(mount_point)?;
    if current != recorded && recorded.starts_with(&current) {
        return Some(format!(
            "has no files, because nothing is mounted at {}. Mount that file system again. To start without the files, remove the project and deploy it again",
            recorded.display()
        ));
    }

    let is_cache = path.parent()?.exists() && is_disposable(&path.file_name()?.to_string_lossy());
    (is_missing && !is_cache).then(|| "no longer exists. Move it back, restore it, or deploy its new path. To start without its files, create it".to_owned())
}

pub(crate) fn is_empty(directory: &Path) -> bool {
    fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none())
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
    (is_in_memory || TEMPORARY.iter().any(|top| path.starts_with(top))).then(boot_id)
}

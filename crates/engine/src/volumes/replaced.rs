//! Detects a host directory that was replaced while a container had it mounted. The container keeps
//! the original, so a copy of the path would lack its writes.

use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use shoal_types::host_path;

use crate::{
    Selection, Snapshot, blueprint::MountPoint, engine::Engine, error::EngineError, spawn::blocking,
};

impl Engine {
    /// Fails if a container writes to another directory than the one that the volume `name` stands for.
    pub(super) async fn refuse_replaced(&self, name: &str) -> Result<(), EngineError> {
        if !host_path::is_reserved(name) {
            return Ok(());
        }

        let containers = self.containers(Selection::Active).await?;
        let (volumes, name) = (self.volumes().clone(), name.to_owned());
        blocking(move || {
            let is_used = volumes.mount_test(&name);
            for container in &containers {
                if let Some(path) = find_replaced(container, &is_used) {
                    return Err(EngineError::Failed(format!(
                        "the host path {} was replaced or removed, and {} still writes \
                         to the original directory; move that back, \
                         or restart the service to use the new one",
                        path.display(),
                        container.name()
                    )));
                }
            }
            Ok(())
        })
        .await
    }
}

/// Returns a host path that no longer leads to the directory that the container writes to. Only the
/// mounts that `filter` accepts are examined. Blocks.
pub fn find_replaced(
    container: &Snapshot,
    filter: impl Fn(&MountPoint) -> bool,
) -> Option<PathBuf> {
    let mounts = container.desired.blueprint.written_mounts();
    mounts.filter(|mount| filter(mount)).find_map(|mount| {
        let path = mount.mounted_host_path()?;
        let mounted = inspect(container.observed.pid, &mount.target)?;
        is_replaced(&path, &mounted).then_some(path)
    })
}

/// Returns the metadata of `target` in the container whose first process is `pid`.
fn inspect(pid: u32, target: &Path) -> Option<Metadata> {
    let root = File::open(format!("/proc/{pid}/root")).ok()?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    File::from(openat2(&root, target, how).ok()?)
        .metadata()
        .ok()
}

/// Returns whether `path` no longer leads to the directory or file that a container has `mounted`
/// from it. Editors replace the files that they save, so a file counts only if the container has
/// written to the original since then.
pub fn is_replaced(path: &Path, mounted: &Metadata) -> bool {
    let current = match fs::metadata(path) {
        Ok(current) => current,
        Err(error) => return mounted.is_dir() && error.kind() == io::ErrorKind::NotFound,
    };

    (mounted.dev(), mounted.ino()) != (current.dev(), current.ino())
        && (mounted.is_dir() || (mounted.is_file() && was_written_since(mounted, &current)))
}

/// Returns whether `original` was written to after `substitute` had taken its place.
fn was_written_since(original: &Metadata, substitute: &Metadata) -> bool {
    let written_at = (original.mtime(), original.mtime_nsec());
    let changed_at = |file: &Metadata| (file.ctime(), file.ctime_nsec());

    // The substitute may have changed again. Renaming or unlinking the original has advanced only
    // its change time, which a later write makes equal to its modification time again.
    let is_newer = matches!(
        (original.modified(), substitute.created()),
        (Ok(written), Ok(created)) if written > created
    );
    written_at > changed_at(substitute) || (written_at == changed_at(original) && is_newer)
}

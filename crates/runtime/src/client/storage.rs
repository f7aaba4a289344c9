//! Selects the storage driver, and reads a container's changes with either driver.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use rustix::mount::{self, FsOpenFlags};

use super::runtime::Runtime;
use crate::child::write_changes;
use crate::paths::Paths;
use crate::plan::StorageDriver;

/// ext4, XFS and btrfs, which always support overlayfs (`<linux/magic.h>`).
const KNOWN_FILE_SYSTEMS: [u64; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

const OVERLAY_MAGIC: u64 = 0x794c_7630;

/// Returns the `configured` driver, or else the best one that works.
///
/// Layers that were unpacked on an overlay record deleted files in a form that overlayfs ignores. A marker therefore keeps such a
/// data root on `vfs`, even after it is copied to another file system.
pub(super) fn select(configured: Option<StorageDriver>, paths: &Paths) -> StorageDriver {
    let marker = paths.state_root.join("needs-vfs");
    if file_system(paths).is_ok_and(|kind| kind == OVERLAY_MAGIC) {
        // If the disk is full, no layer can be unpacked either, and the next start tries again.
        let _ = fs::write(&marker, "");
    }
    match configured {
        Some(driver) => driver,
        None if marker.exists() => {
            tracing::warn!(
                "using the slower vfs storage driver, because the data root is or was on an overlay"
            );
            StorageDriver::Vfs
        }
        None => detect(paths),
    }
}

fn file_system(paths: &Paths) -> io::Result<u64> {
    Ok(u64::try_from(rustix::fs::statfs(&paths.state_root)?.f_type).unwrap_or(0))
}

/// Returns overlayfs, unless the kernel lacks it or rejects the data root. Another error, such as a full disk, may be temporary and
/// does not change the driver.
fn detect(paths: &Paths) -> StorageDriver {
    match probe(paths) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENODEV | libc::EINVAL)) => {
            tracing::warn!(%error, "failed to mount overlayfs in the data root; using the slower vfs storage driver");
            StorageDriver::Vfs
        }
        _ => StorageDriver::Overlay,
    }
}

/// Creates an overlay that is never attached.
fn probe(paths: &Paths) -> io::Result<()> {
    let context = mount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    if KNOWN_FILE_SYSTEMS.contains(&file_system(paths)?) {
        return Ok(());
    }
    let scratch = Scratch::create(paths.trash().join("probe"))?;
    // A path through the descriptor is short and needs no escaping.
    let directory = File::open(&scratch.0)?;
    for name in ["lowerdir", "upperdir", "workdir"] {
        let path = format!("/proc/self/fd/{}/{name}", directory.as_raw_fd());
        fs::create_dir(&path)?;
        mount::fsconfig_set_string(&context, name, path)?;
    }
    mount::fsconfig_set_flag(&context, "volatile")?;
    Ok(mount::fsconfig_create(context)?)
}

/// A directory in the trash, which is removed when this is dropped or the daemon next starts.
struct Scratch(PathBuf);

impl Scratch {
    fn create(path: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&path).map(|()| Self(path))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A container's changes to its image, as the upper directory of an overlay. Dropping it may block.
pub struct Changes {
    upper: PathBuf,
    computed: Option<Scratch>,
}

impl Changes {
    /// Returns the directory. It does not exist if the container's root was never mounted.
    pub fn path(&self) -> &Path {
        self.computed
            .as_ref()
            .map_or(&self.upper, |scratch| &scratch.0)
    }
}

impl Runtime {
    /// Returns the driver for containers that have no root yet.
    pub fn storage_driver(&self) -> StorageDriver {
        self.inner.config.storage_driver.unwrap_or_default()
    }

    /// Returns a container's changes. Without `with_data`, only the metadata of the files is valid. This call blocks.
    pub fn changes(&self, id: &str, with_data: bool) -> io::Result<Changes> {
        self.check_layer(id)?;

        let own = self.inner.paths.container(id);
        let mut computed = None;
        if own.copy().exists() {
            let number = self.inner.trash_number.fetch_add(1, Ordering::Relaxed);
            let name = format!("{id}.{}.{number}", std::process::id());
            let scratch = Scratch::create(self.inner.paths.trash().join(name))?;
            write_changes(&own.copy(), &scratch.0, with_data)?;
            computed = Some(scratch);
        }
        let upper = own.upper();
        Ok(Changes { upper, computed })
    }
}

//! Remounts files that were replaced while containers had them mounted, such as the daemon's socket after a restart.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::{self, MoveMountFlags, UnmountFlags};

use super::error::OperationError;
use super::host_mount::enter;
use super::runtime::Runtime;
use crate::mountinfo;
use crate::state::Phase;
use crate::sys::mount::{CLONE, MountAttributes, set_attributes};

impl Runtime {
    /// Mounts `file` again in each running container that still has an older, deleted version of it mounted. Failures are
    /// logged.
    pub async fn renew(&self, file: &Path) -> Result<(), OperationError> {
        for container in self.list().await? {
            let Phase::Running(started) = container.phase else {
                continue;
            };
            let pid = started.pid;
            // The container may have exited by now.
            let mounts = std::fs::read(format!("/proc/{pid}/mountinfo")).unwrap_or_default();
            for target in of_earlier(&mounts, file) {
                let (file, shown) = (file.to_owned(), target.display().to_string());
                let replaced = self
                    .in_mount_namespace(move || replace(&file, pid, &target))
                    .await;
                match replaced {
                    Ok(()) => tracing::debug!(
                        container.id,
                        target = shown,
                        "remounted a replaced file in the container"
                    ),
                    Err(error) => {
                        let error = error.to_string();
                        tracing::warn!(
                            container.id,
                            target = shown,
                            error,
                            "failed to remount a replaced file in the container"
                        );
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the mount points whose source is a deleted file with the path of `file`. The kernel reports each source path
/// relative to its own filesystem, which may be mounted anywhere.
fn of_earlier(mountinfo: &[u8], file: &Path) -> Vec<PathBuf> {
    let earlier = mountinfo::parse(mountinfo).filter_map(|mount| {
        let root = mount.root.as_os_str().as_bytes();
        let gone = root.strip_suffix(b"//deleted")?.strip_prefix(b"/")?;
        file.ends_with(OsStr::from_bytes(gone))
            .then_some(mount.target)
    });
    earlier.collect()
}

/// Mounts a file over `target` in a process's mount namespace.
fn replace(file: &Path, pid: u32, target: &Path) -> io::Result<()> {
    let tree = mount::open_tree(CWD, file, CLONE)?;
    set_attributes(tree.as_fd(), MountAttributes::PRIVATE, false)?;
    enter(pid)?;
    mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(mount::move_mount(tree.as_fd(), "", CWD, target, flags)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_finds_stale_bind_mounts_of_a_deleted_socket() {
        let mountinfo = b"\
            31 30 0:27 /shoal/shoal.sock//deleted /run/docker.sock rw - tmpfs tmpfs rw\n\
            32 30 0:27 /shoal/shoal.sock /run/living.sock rw - tmpfs tmpfs rw\n\
            33 30 0:27 /run/shoal/shoal.sock//deleted /tmp/a\\040b rw - ext4 /dev/sda rw\n\
            34 30 0:27 /other/shoal.sock//deleted /run/other.sock rw - tmpfs tmpfs rw\n";
        let found = of_earlier(mountinfo, Path::new("/run/shoal/shoal.sock"));
        assert_eq!(
            found,
            [Path::new("/run/docker.sock"), Path::new("/tmp/a b")]
        );
    }
}

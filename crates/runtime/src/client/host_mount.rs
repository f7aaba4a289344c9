//! File systems that are mounted on the node for containers to share.
//!
//! They are mounted in the supervisor's mount namespace, where bind sources are resolved. The daemon may be in a different
//! one, because the supervisor can outlive the daemon that started it. The list of mounts is always read from the kernel.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use rustix::mount::{
    self, MountFlags, MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags,
};

use super::error::{HostMountError, OpenError};
use super::runtime::Runtime;
use crate::mountinfo::{self, Mount};
use crate::sys::mount::{CLONE, MountAttributes, parse_propagation, set_attributes};

/// A file system to mount on a directory of the node.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("HostMount({source:?} at {target:?}, {kind:?})")]
pub struct HostMount {
    /// A device, an export, or with the option `bind` a directory.
    pub source: String,
    pub target: PathBuf,
    /// The file system type, as in `/proc/filesystems`. Ignored with the option `bind`.
    pub kind: String,
    /// Comma-separated options, as in mount(8). Options that are not flags go to the file system. They may contain a
    /// password.
    pub options: String,
}

impl Runtime {
    /// Mounts a file system for containers that are created from now on. This can take minutes if a server does not
    /// respond, and cancelling the call does not cancel the mount.
    pub async fn mount(&self, wanted: HostMount) -> Result<(), HostMountError> {
        self.in_mount_namespace(move || mount(&wanted)).await
    }

    /// Binds the directory `source` and its submounts to `target`. With `pid`, `source` is a path in that process's mount
    /// namespace, and its symbolic links cannot lead to other files of the host.
    pub async fn bind(
        &self,
        pid: Option<u32>,
        source: PathBuf,
        target: PathBuf,
    ) -> Result<(), HostMountError> {
        self.in_mount_namespace(move || {
            let home = File::open("/proc/thread-self/ns/mnt")?;
            pid.map_or(Ok(()), enter)?;
            let tree = mount::open_tree(CWD, &source, CLONE | OpenTreeFlags::AT_RECURSIVE)?;
            // Otherwise, unmounting a submount of the copy would unmount the original too.
            set_attributes(tree.as_fd(), MountAttributes::PRIVATE, true)?;
            unshare(CloneFlags::CLONE_FS)?;
            setns(home, CloneFlags::CLONE_NEWNS)?;
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            Ok(mount::move_mount(&tree, "", CWD, &target, flags)?)
        })
        .await
    }

    /// Unmounts all mounts on `target`. Containers that use them keep them until they exit.
    pub async fn unmount(&self, target: PathBuf) -> Result<(), HostMountError> {
        let work = move || loop {
            match mount::unmount(&target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
                Ok(()) => {}
                // No mount is left, or the directory does not exist.
                Err(rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => return Ok(()),
                Err(errno) => return Err(errno.into()),
            }
        };
        self.in_mount_namespace(work).await
    }

    /// Opens the mount on `target`. It stays usable while the descriptor is open.
    pub async fn open_mounted(&self, target: PathBuf) -> Result<OwnedFd, HostMountError> {
        self.in_mount_namespace(move || {
            let root = File::open(target)?;
            let status = statx(&root, "", AtFlags::EMPTY_PATH, StatxFlags::empty())?;
            if !status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
                return Err(io::Error::other(
                    "the file system was unmounted concurrently; try again",
                ));
            }
            Ok(root.into())
        })
        .await
    }

    /// Lists the mount points below `directory`, without accessing their file systems.
    pub async fn mounts_below(&self, directory: &Path) -> Result<Vec<PathBuf>, HostMountError> {
        if self.is_fake() {
            return Ok(Vec::new());
        }
        let pid = self.connected_pid().await?;
        below(directory, &pid.to_string()).map_err(HostMountError::Kernel)
    }

    /// Runs `work` in the supervisor's mount namespace, on a dedicated thread.
    pub(super) async fn in_mount_namespace<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, HostMountError> {
        let pid = self.connected_pid().await?;
        let (sender, result) = tokio::sync::oneshot::channel();
        let enter_and_work = move || {
            let result = enter(pid).and_then(|()| work());
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        };
        // Not an executor thread, because it stays in another namespace and may block on a server.
        std::thread::Builder::new()
            .name("mount".to_owned())
            .spawn(enter_and_work)
            .map_err(HostMountError::Kernel)?;
        let ended = |_| HostMountError::Kernel(io::Error::other("the mount thread exited"));
        result.await.map_err(ended)?.map_err(HostMountError::Kernel)
    }

    async fn connected_pid(&self) -> Result<u32, OpenError> {
        self.inner.connect().await?;
        Ok(self.inner.supervisor_pid())
    }
}

/// Lists this process's mount points below `directory`. Deleting the directory would delete their contents.
pub fn own_mounts_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    below(directory, "self")
}

fn below(directory: &Path, process: &str) -> io::Result<Vec<PathBuf>> {
    let text = fs::read(format!("/proc/{process}/mountinfo"))?;
    match fs::canonicalize(directory) {
        Ok(real) => Ok(within(&text, &real, directory)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns the mount points below the canonical path `real`, with that prefix replaced by `directory`.
fn within(mountinfo: &[u8], real: &Path, directory: &Path) -> Vec<PathBuf> {
    let below = |mount: Mount<'_>| Some(mount.target.strip_prefix(real).ok()?.to_owned());
    let below = mountinfo::parse(mountinfo).filter_map(below);
    let below = below.filter(|path| !path.as_os_str().is_empty());
    below.map(|path| directory.join(path)).collect()
}

/// Moves this thread into the mount namespace of a process.
pub(super) fn enter(pid: u32) -> io::Result<()> {
    let theirs = format!("/proc/{pid}/ns/mnt");
    if fs::read_link(&theirs)? == fs::read_link("/proc/thread-self/ns/mnt")? {
        return Ok(());
    }
    let namespace = File::open(theirs)?;
    // Threads that share a working directory cannot be in different namespaces (setns(2)).
    unshare(CloneFlags::CLONE_FS)?;
    Ok(setns(namespace, CloneFlags::CLONE_NEWNS)?)
}

/// The flags that belong to a mount rather than to its file system.
const OF_MOUNT: MountFlags = MountFlags::RDONLY
    .union(MountFlags::NOSUID)
    .union(MountFlags::NODEV)
    .union(MountFlags::NOEXEC)
    .union(MountFlags::NOATIME)
    .union(MountFlags::NODIRATIME)
    .union(MountFlags::RELATIME)
    .union(MountFlags::STRICTATIME);

fn mount(wanted: &HostMount) -> io::Result<()> {
    let words = MountOptions::parse(&wanted.options);
    let data = std::ffi::CString::new(words.data)?;
    mount::mount(
        wanted.source.as_str(),
        &wanted.target,
        wanted.kind.as_str(),
        words.flags,
        data.as_c_str(),
    )
    .map_err(|errno| match errno {
        rustix::io::Errno::PERM if crate::is_in_user_namespace() => io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the daemon runs in a user namespace, which cannot mount this file system: mount it on the host, and use a bind mount",
        ),
        errno => errno.into(),
    })?;
    let rest = || -> rustix::io::Result<()> {
        if let Some(propagation) = words.propagation {
            mount::mount_change(&wanted.target, propagation)?;
        }
        // The first call ignores all other flags of a bind mount (mount(2)).
        let is_bind = words.flags.contains(MountFlags::BIND);
        if is_bind && words.flags.intersects(OF_MOUNT) {
            let mut flags = MountFlags::BIND | words.flags & OF_MOUNT;
            if crate::is_in_user_namespace() {
                // A user namespace cannot clear the restrictions of the host's mount.
                let current = rustix::fs::statvfs(&wanted.target)?.f_flag.bits();
                let locked = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
                flags |= MountFlags::from_bits_retain(current.try_into().unwrap_or(0)) & locked;
            }
            mount::mount_remount(&wanted.target, flags, "")?;
        }
        Ok(())
    };
    rest().map_err(|errno| {
        // Do not leave a partly configured mount.
        let _ = mount::unmount(&wanted.target, UnmountFlags::DETACH);
        errno.into()
    })
}

/// The options of one mount, grouped by purpose.
#[derive(Debug, Clone, PartialEq, Eq)]
struct MountOptions {
    flags: MountFlags,
    propagation: Option<MountPropagationFlags>,
    data: String,
}

impl MountOptions {
    fn parse(options: &str) -> Self {
        let recursive = MountFlags::from_bits_retain(MountPropagationFlags::REC.bits());
        let (mut flags, mut propagation, mut data) = (MountFlags::empty(), None, Vec::new());
        for word in options.split(',').filter(|word| !word.is_empty()) {
            let (set, flag) = match word {
                "defaults" => continue,
                "bind" => (true, MountFlags::BIND),
                "rbind" => (true, MountFlags::BIND | recursive),
                "ro" => (true, MountFlags::RDONLY),
                "rw" => (false, MountFlags::RDONLY),
                "nosuid" => (true, MountFlags::NOSUID),
                "suid" => (false, MountFlags::NOSUID),
                "nodev" => (true, MountFlags::NODEV),
                "dev" => (false, MountFlags::NODEV),
                "noexec" => (true, MountFlags::NOEXEC),
                "exec" => (false, MountFlags::NOEXEC),
                "sync" => (true, MountFlags::SYNCHRONOUS),
                "async" => (false, MountFlags::SYNCHRONOUS),
                "dirsync" => (true, MountFlags::DIRSYNC),
                "noatime" => (true, MountFlags::NOATIME),
                "atime" => (false, MountFlags::NOATIME),
                "nodiratime" => (true, MountFlags::NODIRATIME),
                "diratime" => (false, MountFlags::NODIRATIME),
                "relatime" => (true, MountFlags::RELATIME),
                "norelatime" => (false, MountFlags::RELATIME),
                "strictatime" => (true, MountFlags::STRICTATIME),
                "nostrictatime" => (false, MountFlags::STRICTATIME),
                _ => {
                    let bits = parse_propagation(word).and_then(|bits| u32::try_from(bits).ok());
                    match bits.map(MountPropagationFlags::from_bits_retain) {
                        None => data.push(word),
                        kind => propagation = kind,
                    }
                    continue;
                }
            };
            flags.set(flag, set);
        }
        Self {
            flags,
            propagation,
            data: data.join(","),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parser_separates_mount_flags_from_filesystem_options() {
        let words =
            MountOptions::parse("addr=10.0.0.1,ro,vers=4.1,nosuid,rw,noatime,defaults,soft");
        assert_eq!(words.flags, MountFlags::NOSUID | MountFlags::NOATIME);
        assert_eq!(words.data, "addr=10.0.0.1,vers=4.1,soft");
        assert_eq!(words.propagation, None);
        let words = MountOptions::parse("rbind,ro,rslave");
        let bits = MountFlags::BIND.bits() | MountFlags::RDONLY.bits();
        assert_eq!(
            u64::from(words.flags.bits()),
            u64::from(bits) | libc::MS_REC
        );
        let spread = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        assert_eq!(
            (words.propagation, words.data),
            (Some(spread), String::new())
        );
    }

    #[test]
    fn listing_mounts_preserves_the_symlink_in_their_paths() {
        let text = b"1 0 8:0 / /mnt/v rw - ext4 a rw\n2 1 8:0 / /mnt/v/a/_data rw - ext4 a rw\n\
                     3 1 8:0 / /mnt/vx rw - ext4 a rw\n";
        let found = within(text, Path::new("/mnt/v"), Path::new("/link"));
        assert_eq!(found, [Path::new("/link/a/_data")]);
    }

    #[test]
    fn debug_output_hides_mount_passwords() {
        let mount = HostMount {
            source: "//nas/share".to_owned(),
            target: "/v".into(),
            kind: "cifs".to_owned(),
            options: "password=hunter2".to_owned(),
        };
        assert!(!format!("{mount:?}").contains("hunter2"));
    }
}

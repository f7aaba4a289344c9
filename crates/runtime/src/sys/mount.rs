//! Helpers for the mount API, and `mount_setattr(2)`, which rustix does not offer.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};

use rustix::mount::{FsMountFlags, MountAttrFlags, OpenTreeFlags, fsconfig_create, fsmount};

use super::check;

/// Attributes of a mount, as `struct mount_attr` (`<linux/mount.h>`).
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct MountAttributes {
    pub(crate) set: u64,
    pub(crate) clear: u64,
    /// One of `MS_PRIVATE`, `MS_SLAVE`, `MS_SHARED`, `MS_UNBINDABLE`, or 0 to leave it.
    pub(crate) propagation: u64,
    pub(crate) userns: u64,
}

pub(crate) const RDONLY: u64 = 0x01;
pub(crate) const NOSUID: u64 = 0x02;
pub(crate) const NODEV: u64 = 0x04;
pub(crate) const NOEXEC: u64 = 0x08;
pub(crate) const ATIME_MASK: u64 = 0x70;
pub(crate) const NOATIME: u64 = 0x10;
pub(crate) const STRICTATIME: u64 = 0x20;
pub(crate) const NODIRATIME: u64 = 0x80;
const IDMAP: u64 = 0x10_0000;
pub(crate) const NOSYMFOLLOW: u64 = 0x20_0000;

/// The flags of open_tree(2) that clone a mount.
pub(crate) const CLONE: OpenTreeFlags =
    OpenTreeFlags::OPEN_TREE_CLONE.union(OpenTreeFlags::OPEN_TREE_CLOEXEC);

impl MountAttributes {
    /// Makes a mount read-only.
    pub(crate) const READ_ONLY: Self = Self::new(RDONLY, 0);
    /// Makes a mount private.
    pub(crate) const PRIVATE: Self = Self::new(0, libc::MS_PRIVATE);

    pub(crate) const fn new(set: u64, propagation: u64) -> Self {
        Self {
            set,
            clear: 0,
            propagation,
            userns: 0,
        }
    }

    /// Maps the owners of a mount's files as a user namespace maps its IDs.
    pub(crate) fn idmapped(namespace: BorrowedFd<'_>) -> Self {
        Self {
            userns: namespace.as_raw_fd() as u64,
            ..Self::new(IDMAP, 0)
        }
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }
}

/// Whether the kernel has every feature that containers need. The newest is this call, from Linux 5.12.
pub fn kernel_is_new_enough() -> bool {
    // SAFETY: the path is an empty NUL-terminated string, and the attributes are not read because their
    // size is zero.
    let called = check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            c"".as_ptr(),
            0,
            std::ptr::null::<MountAttributes>(),
            0,
        )
    });
    !called.is_err_and(|error| error.raw_os_error() == Some(libc::ENOSYS))
}

/// Changes the attributes of a mount, and with `recursive` of everything below it.
pub(crate) fn set_attributes(
    mount: BorrowedFd<'_>,
    attributes: MountAttributes,
    recursive: bool,
) -> io::Result<()> {
    let flags = libc::AT_EMPTY_PATH | if recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the path is an empty NUL-terminated string, `attributes` has the size passed and outlives the call.
    check(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            c"".as_ptr(),
            flags,
            &raw const attributes,
            size_of::<MountAttributes>(),
        )
    })
    .map(drop)
}

/// Creates the file system that was configured on `context`, and returns a detached mount of it.
pub(crate) fn create_mount(context: &OwnedFd, attributes: MountAttrFlags) -> io::Result<OwnedFd> {
    fsconfig_create(context)?;
    Ok(fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)?)
}

/// Parses a mount propagation option such as `rshared` into `MS_*` flags.
pub(crate) fn parse_propagation(option: &str) -> Option<u64> {
    let (name, recursive) = option
        .strip_prefix('r')
        .map_or((option, 0), |name| (name, libc::MS_REC));
    let kind = match name {
        "private" => libc::MS_PRIVATE,
        "shared" => libc::MS_SHARED,
        "slave" => libc::MS_SLAVE,
        "unbindable" => libc::MS_UNBINDABLE,
        _ => return None,
    };
    Some(kind | recursive)
}

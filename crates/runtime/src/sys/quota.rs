//! The project quotas of XFS and ext4 (quotactl_fd(2), ioctl_xfs_fsgetxattr(2)).

use std::{fs::File, io, os::fd::AsRawFd, ptr};

use super::check;

const Q_GETQUOTA: u32 = 0x0080_0007;
const Q_SETQUOTA: u32 = 0x0080_0008;
const Q_XGETQSTAT: u32 = 0x5805;
const PRJQUOTA: u32 = 2;
const QIF_BLIMITS: u32 = 1;
const QIF_DQBLKSIZE: u64 = 1024;
const FS_QUOTA_PDQ_ENFD: u16 = 1 << 5;
const FS_XFLAG_PROJINHERIT: u32 = 0x200;

/// `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
struct Quota {
    hard_blocks: u64,
    /// The soft limit, the bytes in use, and the two limits of inodes.
    _others: [u64; 4],
    inodes: u64,
    _deadlines: [u64; 2],
    valid: u32,
}

/// The start of `struct fs_quota_stat`, with more than enough room for the rest.
#[repr(C)]
#[derive(Default)]
struct Status {
    _version: i8,
    flags: u16,
    _rest: [u64; 15],
}

/// `struct fsxattr`.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    _extents: [u32; 2],
    project: u32,
    _rest: [u32; 3],
}

/// # Safety
///
/// `T` must be the structure that `command` reads or writes.
unsafe fn quotactl<T>(file: &File, command: u32, project: u32, data: &mut T) -> io::Result<()> {
    let (command, data) = ((command << 8) | PRJQUOTA, ptr::from_mut(data));
    // SAFETY: the descriptor is open, and the caller guarantees the type of `data`.
    check(unsafe {
        libc::syscall(
            libc::SYS_quotactl_fd,
            file.as_raw_fd(),
            command,
            project,
            data,
        )
    })
    .map(drop)
}

/// Returns whether the file system of `file` enforces project quotas.
pub(crate) fn is_enforced(file: &File) -> bool {
    let mut status = Status::default();
    // SAFETY: the command writes a `struct fs_quota_stat`.
    let result = unsafe { quotactl(file, Q_XGETQSTAT, 0, &mut status) };
    result.is_ok() && status.flags & FS_QUOTA_PDQ_ENFD != 0
}

/// Returns whether any file on the file system of `file` belongs to `project`.
pub(crate) fn is_used(file: &File, project: u32) -> io::Result<bool> {
    let mut quota = Quota::default();
    // SAFETY: the command writes a `struct if_dqblk`.
    match unsafe { quotactl(file, Q_GETQUOTA, project, &mut quota) } {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| quota.inodes > 0),
    }
}

pub(crate) fn set_limit(file: &File, project: u32, bytes: u64) -> io::Result<()> {
    // XFS rounds down to its block size, and takes 0 to mean no limit.
    let bytes = bytes.next_multiple_of(64 << 10);
    let mut quota = Quota {
        hard_blocks: bytes / QIF_DQBLKSIZE,
        valid: QIF_BLIMITS,
        ..Quota::default()
    };
    // SAFETY: the command reads a `struct if_dqblk`.
    unsafe { quotactl(file, Q_SETQUOTA, project, &mut quota) }
}

fn attributes(file: &File) -> io::Result<Attributes> {
    let mut attributes = Attributes::default();
    let request = nix::request_code_read!(b'X', 31, size_of::<Attributes>());
    // SAFETY: `FS_IOC_FSGETXATTR` writes a `struct fsxattr`.
    check(unsafe { libc::ioctl(file.as_raw_fd(), request, &raw mut attributes) })?;
    Ok(attributes)
}

pub(crate) fn project(file: &File) -> io::Result<u32> {
    Ok(attributes(file)?.project)
}

/// Moves a regular file or a directory into `project`. New files in a directory inherit the project.
pub(crate) fn set_project(file: &File, project: u32) -> io::Result<()> {
    let mut attributes = attributes(file)?;
    attributes.project = project;
    if file.metadata()?.is_dir() {
        attributes.flags |= FS_XFLAG_PROJINHERIT;
    }
    let request = nix::request_code_write!(b'X', 32, size_of::<Attributes>());
    // SAFETY: `FS_IOC_FSSETXATTR` reads a `struct fsxattr`.
    check(unsafe { libc::ioctl(file.as_raw_fd(), request, &raw const attributes) }).map(drop)
}

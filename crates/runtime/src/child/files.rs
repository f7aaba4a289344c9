//! Writes secrets and configs to a tmpfs in the container's mount namespace, and mounts each one read-only.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{CWD, Gid, Mode, OFlags, Uid};
use rustix::mount::{self as rmount, FsOpenFlags, MountAttrFlags};

use super::failure::{ChildFailure, Context};
use super::in_root::attach;
use crate::plan::ContainerFile;
use crate::sys::mount::{CLONE, MountAttributes, RDONLY, create_mount, set_attributes};

/// Writes the files, and returns a detached mount for each, in order.
///
/// The tmpfs stays mounted at `mount_point`, only in this mount namespace, until the host's root is detached.
/// Before Linux 6.15, only attached mounts can be cloned.
pub(super) fn make(
    files: &[ContainerFile],
    mount_point: &Path,
) -> Result<Vec<OwnedFd>, ChildFailure> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    let what = "create a tmpfs for secrets and configs";
    let tmpfs = make_tmpfs().context(what)?;
    for (number, file) in files.iter().enumerate() {
        write(tmpfs.as_fd(), &number.to_string(), file)
            .context(format_args!("write the file {}", file.target))?;
    }
    std::fs::create_dir(mount_point).context(what)?;
    attach(tmpfs.as_fd(), CWD, mount_point).context(what)?;
    let clone = |(number, file): (usize, &ContainerFile)| {
        let what = format_args!("mount the file {}", file.target);
        let tree = rmount::open_tree(&tmpfs, number.to_string(), CLONE).context(what)?;
        let attributes = MountAttributes::new(RDONLY, libc::MS_PRIVATE);
        set_attributes(tree.as_fd(), attributes, false).context(what)?;
        Ok(tree)
    };
    files.iter().enumerate().map(clone).collect()
}

fn make_tmpfs() -> io::Result<OwnedFd> {
    let context = rmount::fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    rmount::fsconfig_set_string(&context, "source", "tmpfs")?;
    rmount::fsconfig_set_string(&context, "mode", "0700")?;
    // Unsupported before Linux 6.4. The other options still apply.
    let _ = rmount::fsconfig_set_flag(&context, "noswap");
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    create_mount(&context, attributes)
}

fn write(directory: BorrowedFd<'_>, name: &str, file: &ContainerFile) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let fd = rustix::fs::openat(directory, name, flags, Mode::from_raw_mode(0o600))?;
    let mut opened = File::from(fd);
    opened.write_all(&file.data)?;
    let (uid, gid) = (Uid::from_raw(file.uid), Gid::from_raw(file.gid));
    rustix::fs::fchown(&opened, Some(uid), Some(gid))?;
    // Set after the owner, because changing the owner clears the set-id bits.
    Ok(rustix::fs::fchmod(&opened, Mode::from_raw_mode(file.mode))?)
}

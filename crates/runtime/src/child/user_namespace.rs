//! The user namespace of a remapped container, as its first process uses it.
//!
//! The process sets up the container with the host's capabilities, and enters the namespace last. Layers and volumes are
//! idmapped mounts: on disk their files have the container's IDs, so all containers share one copy of an image.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::sched::{CloneFlags, setns};
use rustix::fs::{Gid, Uid};
use rustix::mount::{OpenTreeFlags, open_tree};

use super::failure::{ChildFailure, Context};
use super::in_root::{attach_to, open_directory};
use crate::id_map::IdMap;
use crate::sys::mount::{CLONE, MountAttributes, set_attributes};
use crate::sys::process;

pub(crate) struct UserNamespace {
    pub(crate) fd: OwnedFd,
    pub(crate) ids: IdMap,
}

impl UserNamespace {
    /// Makes the container's root the owner of all files and file systems that this process creates from now on.
    pub(super) fn own_new_files(&self) -> Result<(), ChildFailure> {
        process::set_file_owner(self.ids.users.root(), self.ids.groups.root())
            .context("create files as the container's root")
    }

    /// Maps the owners of a mount that was never attached. Its submounts are not changed.
    pub(super) fn idmap(&self, tree: BorrowedFd<'_>) -> io::Result<()> {
        set_attributes(tree, MountAttributes::idmapped(self.fd.as_fd()), false)
    }

    /// Returns a detached, idmapped mount of a directory.
    pub(super) fn idmapped_clone(&self, directory: BorrowedFd<'_>) -> io::Result<OwnedFd> {
        let tree = open_tree(directory, "", CLONE | OpenTreeFlags::AT_EMPTY_PATH)?;
        self.idmap(tree.as_fd())?;
        Ok(tree)
    }

    /// Covers each directory with an idmapped mount of itself. The mounts of this mount namespace must be private.
    pub(super) fn cover(&self, directories: [&Path; 3]) -> Result<(), ChildFailure> {
        for path in directories {
            let cover = |directory: OwnedFd| {
                let tree = self.idmapped_clone(directory.as_fd())?;
                attach_to(tree.as_fd(), directory.as_fd())
            };
            open_directory(path).and_then(cover).context(
                "create an idmapped mount of the data root, which --userns-remap needs (use ext4, XFS or btrfs)",
            )?;
        }
        Ok(())
    }

    /// Gives a standard stream to a user of the container. A terminal keeps its group.
    pub(super) fn chown(&self, stream: BorrowedFd<'_>, uid: u32) -> io::Result<()> {
        let uid = Uid::from_raw(self.ids.users.host_id(uid)?);
        let gid = (!is_terminal(stream)?).then(|| Gid::from_raw(self.ids.groups.root()));
        Ok(rustix::fs::fchown(stream, Some(uid), gid)?)
    }
}

fn is_terminal(stream: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(rustix::fs::fstat(stream)?.st_rdev != 0)
}

/// Becomes root of the user namespace that a namespace file or a pidfd identifies. This drops all privileges on the host.
pub(super) fn enter(namespace: BorrowedFd<'_>) -> Result<(), ChildFailure> {
    setns(namespace, CloneFlags::CLONE_NEWUSER).context("enter the user namespace")?;
    process::set_ids(0, 0, &[]).context("become root of the user namespace")?;
    // Changing IDs resets this flag to the host's `fs.suid_dumpable`, and the process is still a copy of the supervisor.
    process::set_not_dumpable().context("hide the process from the container")
}

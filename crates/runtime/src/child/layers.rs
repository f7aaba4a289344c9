//! Mounts another image in a container. The mount is read-only, because layers are shared.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::CWD;
use rustix::mount::{
    self as rmount, FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags,
    UnmountFlags,
};

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root;
use crate::plan::MountPlan;

/// The kernel's length limit for one option.
const LONGEST_OPTION: usize = 255;

/// Returns a mount of `path` in an image with these layers, top first. An empty path means the whole image. Call it after the
/// root is mounted, and before anything is mounted in it.
pub(super) fn source(
    lower: &[String],
    path: &str,
    view: &RootDirectories,
    mount: &MountPlan,
) -> Result<OwnedFd, ChildFailure> {
    let what = || format!("mount an image on {}", mount.target);
    let tree = match lower {
        // The kernel cannot create an overlay of a single directory.
        [only] => {
            let layer = in_root::open_directory(&view.layers.join(only)).context(what)?;
            cloned(&layer, path)
        }
        _ => overlay(lower, view).and_then(|image| {
            // Before Linux 6.15, only attached mounts can be cloned. This mount over the root is private to this
            // namespace.
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            rmount::move_mount(&image, "", CWD, &view.root, flags)?;
            let tree = cloned(&image, path);
            rmount::unmount(&view.root, UnmountFlags::DETACH)?;
            tree
        }),
    };
    tree.context(|| match path {
        "" => what(),
        path => format!("find {path} in the image for {}", mount.target),
    })
}

fn cloned(image: &OwnedFd, path: &str) -> io::Result<OwnedFd> {
    let path = if path.is_empty() { "." } else { path };
    let found = in_root::open_in_root(image.as_fd(), path)?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(rmount::open_tree(&found, "", flags)?)
}

fn overlay(lower: &[String], view: &RootDirectories) -> io::Result<OwnedFd> {
    // Layer names are relative to this directory.
    rustix::process::chdir(&view.layers)?;
    let context = rmount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let all = lower.join(":");
    if all.len() <= LONGEST_OPTION {
        rmount::fsconfig_set_string(context.as_fd(), "lowerdir", all)?;
    } else {
        for name in lower {
            rmount::fsconfig_set_string(context.as_fd(), "lowerdir+", name)?;
        }
    }
    rmount::fsconfig_create(context.as_fd())?;
    let mounted = rmount::fsmount(
        context.as_fd(),
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::MOUNT_ATTR_RDONLY,
    )?;
    Ok(mounted)
}

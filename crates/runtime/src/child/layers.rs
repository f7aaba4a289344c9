//! Mounts another image in a container. The mount is read-only, because layers are shared.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::CWD;
use rustix::mount::{self as rmount, FsOpenFlags, MountAttrFlags, OpenTreeFlags, UnmountFlags};

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root::{self, attach};
use super::vfs;
use crate::plan::{MountPlan, StorageDriver};
use crate::sys::mount::{CLONE, create_mount};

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
    let what = format_args!("mount an image on {}", mount.target);
    let tree = match lower {
        // The kernel cannot create an overlay of a single directory.
        [only] => {
            let layer = in_root::open_directory(&view.layers.join(only)).context(what)?;
            cloned(&layer, path)
        }
        _ if view.storage == StorageDriver::Vfs => {
            vfs::copy_image(lower, view).and_then(|image| cloned(&image, path))
        }
        _ => overlay(lower, view).and_then(|image| {
            // Before Linux 6.15, only attached mounts can be cloned. This mount over the root is private to this
            // namespace.
            attach(image.as_fd(), CWD, &view.root)?;
            let tree = cloned(&image, path);
            rmount::unmount(&view.root, UnmountFlags::DETACH)?;
            tree
        }),
    };
    match path {
        "" => tree.context(what),
        path => tree.context(format_args!(
            "find {path} in the image for {}",
            mount.target
        )),
    }
}

fn cloned(image: &OwnedFd, path: &str) -> io::Result<OwnedFd> {
    let path = if path.is_empty() { "." } else { path };
    let found = in_root::open_in_root(image.as_fd(), path)?;
    let flags = CLONE | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(rmount::open_tree(&found, "", flags)?)
}

fn overlay(lower: &[String], view: &RootDirectories) -> io::Result<OwnedFd> {
    // Layer names are relative to this directory.
    rustix::process::chdir(&view.layers)?;
    let context = rmount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let all = lower.join(":");
    if all.len() <= LONGEST_OPTION {
        rmount::fsconfig_set_string(&context, "lowerdir", all)?;
    } else {
        for name in lower {
            rmount::fsconfig_set_string(&context, "lowerdir+", name)?;
        }
    }
    create_mount(&context, MountAttrFlags::MOUNT_ATTR_RDONLY)
}

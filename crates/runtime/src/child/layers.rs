//! Mounts another image in a container. The mount is read-only, because layers are shared.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::CWD;
use rustix::mount::{
    self as rmount, FsOpenFlags, MountAttrFlags, MountFlags, OpenTreeFlags, UnmountFlags,
};

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root::{self, attach};
use super::overlay::{OPTION_PAGE, layer_format, set_layer_format};
use super::vfs;
use crate::plan::{MountPlan, StorageDriver};
use crate::sys::mount::{CLONE, create_mount};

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
        _ => mount_over_root(lower, view).and_then(|()| {
            let tree = in_root::open_directory(&view.root).and_then(|image| cloned(&image, path));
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

/// Mounts the image over the container's root, because before Linux 6.15 only attached mounts can be cloned. The mount is
/// private to this namespace.
fn mount_over_root(lower: &[String], view: &RootDirectories) -> io::Result<()> {
    // Layer names are relative to this directory.
    rustix::process::chdir(&view.layers)?;

    // `fsconfig(2)` limits an option to 255 bytes, and `lowerdir+` needs Linux 6.8.
    let options = CString::new(format!("{},lowerdir={}", layer_format(), lower.join(":")))?;
    if options.count_bytes() < OPTION_PAGE {
        let flags = MountFlags::RDONLY;
        rmount::mount("overlay", &view.root, "overlay", flags, options.as_c_str())?;
        return Ok(());
    }

    let context = rmount::fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
    set_layer_format(&context)?;
    for name in lower {
        rmount::fsconfig_set_string(&context, "lowerdir+", name)?;
    }
    let image = create_mount(&context, MountAttrFlags::MOUNT_ATTR_RDONLY)?;
    attach(image.as_fd(), CWD, &view.root)
}

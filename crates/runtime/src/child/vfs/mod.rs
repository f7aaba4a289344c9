//! The `vfs` storage driver, for data roots on which overlayfs cannot be mounted.
//!
//! A container's root is a copy of its image's layers, with reflinks if the file system has them. An index records the state of
//! each file after the copy, and the container's changes are the differences from it. A container that has a copy keeps using it
//! with either driver.

mod changes;
mod files;
mod index;
mod layers;

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::CWD;
use rustix::mount::open_tree;

use super::directories::RootDirectories;
use super::failure::{ChildFailure, Context};
use super::in_root::attach;
use crate::plan::Layer;
use crate::sys::mount::{CLONE, MountAttributes, NODEV, NOEXEC, NOSUID, set_attributes};

pub(crate) use changes::write_changes;

/// The entries of a container's `copy` directory.
pub(super) const ROOT: &str = "root";
const INDEX: &str = "index";

/// Mounts the container's copy as its root, and creates the copy first if needed.
pub(super) fn mount(
    lower: &[String],
    view: &RootDirectories,
    layer: Layer,
) -> Result<(), ChildFailure> {
    if !view.copy.exists() {
        create(lower, view, layer).context(format_args!("copy {} layers", lower.len()))?;
    }
    let what = "mount the container's root";
    let tree = open_tree(CWD, view.copy.join(ROOT), CLONE).context(what)?;
    // Like an overlay, the root does not inherit these flags. They are locked if the daemon is in a user namespace.
    let attributes = MountAttributes {
        clear: NOSUID | NODEV | NOEXEC,
        ..MountAttributes::default()
    };
    let _ = set_attributes(tree.as_fd(), attributes, false);
    attach(tree.as_fd(), CWD, &view.root).context(what)
}

/// Creates the copy in the work directory, which each start empties, and renames it when it is complete.
fn create(lower: &[String], view: &RootDirectories, layer: Layer) -> io::Result<()> {
    let staging = view.work.join("copy");
    fs::create_dir(&staging)?;
    let bottom_up = [view.base.clone()].into_iter().chain(paths(lower, view));
    let root = merge(bottom_up.collect(), &staging.join(ROOT))?;
    index::write(&root, &staging.join(INDEX))?;
    // This has the changes that the container made with overlayfs, if any, and the root's owner and mode.
    layers::apply(&view.upper, &root)?;
    if layer == Layer::Kept {
        rustix::fs::syncfs(&root)?;
    }
    fs::rename(&staging, &view.copy)
}

/// Copies an image that the container mounts. The copy lasts until the container's next start.
pub(super) fn copy_image(lower: &[String], view: &RootDirectories) -> io::Result<OwnedFd> {
    let number = fs::read_dir(&view.work)?.count();
    merge(
        paths(lower, view).collect(),
        &view.work.join(format!("image-{number}")),
    )
}

/// Returns the directories of layers, bottom first.
fn paths(lower: &[String], view: &RootDirectories) -> impl Iterator<Item = PathBuf> {
    lower.iter().rev().map(move |name| view.layers.join(name))
}

/// Creates the directory `target` from layers, bottom first, and opens it.
fn merge(bottom_up: Vec<PathBuf>, target: &Path) -> io::Result<OwnedFd> {
    fs::create_dir(target)?;
    let root = OwnedFd::from(File::open(target)?);
    for layer in bottom_up {
        layers::apply(&layer, &root)?;
    }
    Ok(root)
}

#[cfg(test)]
mod tests;

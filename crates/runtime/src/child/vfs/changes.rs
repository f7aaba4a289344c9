//! Writes the changes to a copy as a layer, like the upper directory of an overlay.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::FileType;

use super::files::{Copier, Entry};
use super::index::{self, Index};
use super::layers::create_whiteout;
use super::{INDEX, ROOT};
use crate::child::populate::names;
use crate::child::{copy, in_root};

/// Writes the changes to a container's copy into the empty directory `layer`. Without `with_data`, regular files are sparse.
pub(crate) fn write_changes(copy: &Path, layer: &Path, with_data: bool) -> io::Result<()> {
    let layer = OwnedFd::from(File::open(layer)?);
    let mut scan = Scan {
        index: index::read(&copy.join(INDEX))?,
        copier: Copier::new(&layer, with_data),
    };
    let root = OwnedFd::from(File::open(copy.join(ROOT))?);
    scan.directory(&root, Path::new(""), false).map(drop)
}

struct Scan<'a> {
    index: Index,
    copier: Copier<'a>,
}

impl Scan<'_> {
    /// Writes the changes below a directory. Returns whether the directory is part of the layer.
    fn directory(&mut self, from: &OwnedFd, path: &Path, mut is_changed: bool) -> io::Result<bool> {
        let mut before = self.index.remove(path).unwrap_or_default();
        for name in names(from.as_fd())? {
            let entry = match Entry::open(from, path, &name) {
                // The container has just removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entry => entry?,
            };
            let differs = before.remove(&name) != Some(index::stamp(&entry.stat));
            if entry.kind() == FileType::Directory {
                is_changed |= self.directory(&entry.reopen()?.into(), &entry.path, differs)?;
            } else if differs {
                let target = self.target(path)?;
                self.copier.copy(&entry, &target)?;
                is_changed = true;
            }
        }
        if !is_changed && before.is_empty() {
            return Ok(false);
        }
        let target = self.target(path)?;
        for name in before.keys() {
            create_whiteout(&target, name)?;
        }
        copy::keep(from, &target).map(|()| true)
    }

    /// Opens a directory of the layer, and creates it and its parents if needed.
    fn target(&self, path: &Path) -> io::Result<OwnedFd> {
        let created = in_root::create(self.copier.root.as_fd(), &Path::new("/").join(path), true)?;
        copy::directory(created.as_fd(), c".")
    }
}

//! Applies a layer to a tree, with the result that overlayfs would show (Documentation/filesystems/overlayfs.rst).

use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, FileType, Mode, XattrFlags};
use rustix::io::Errno;
use shoal_fs::remove_tree_at;

use super::files::{self, Copier, Entry};
use crate::child::copy;
use crate::child::populate::names;

/// The attribute that makes an empty file a whiteout, on file systems that refuse the usual device.
const WHITEOUT: &CStr = c"user.overlay.whiteout";
const OPAQUE: [&CStr; 2] = [c"trusted.overlay.opaque", c"user.overlay.opaque"];

/// Copies the files of `layer` into `root`, and removes those that the layer hides.
pub(super) fn apply(layer: &Path, root: &OwnedFd) -> io::Result<()> {
    let layer = OwnedFd::from(File::open(layer)?);
    apply_directory(&mut Copier::new(root, true), &layer, root, Path::new(""))
}

fn apply_directory(
    copier: &mut Copier<'_>,
    from: &OwnedFd,
    to: &OwnedFd,
    path: &Path,
) -> io::Result<()> {
    for name in names(from.as_fd())? {
        let entry = Entry::open(from, path, &name)?;
        if entry.kind() != FileType::Directory {
            remove_tree_at(to.as_fd(), &name)?;
            if !is_whiteout(&entry)? {
                copier.copy(&entry, to)?;
            }
            continue;
        }
        let source = OwnedFd::from(entry.reopen()?);
        let existing = fs::statat(to, &name, AtFlags::SYMLINK_NOFOLLOW);
        let is_directory =
            existing.is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_dir());
        if !is_directory || is_opaque(&source) {
            remove_tree_at(to.as_fd(), &name)?;
            fs::mkdirat(to, &name, Mode::RWXU)?;
        }
        let target = copy::directory(to.as_fd(), &name)?;
        apply_directory(copier, &source, &target, &entry.path)?;
    }
    // Last, because creating entries changes the directory's times.
    copy::keep(from, to)
}

fn is_whiteout(entry: &Entry<'_>) -> io::Result<bool> {
    Ok(match entry.kind() {
        FileType::CharacterDevice => entry.stat.st_rdev == 0,
        FileType::RegularFile if entry.stat.st_size == 0 => {
            is_set(&entry.reopen()?.into(), WHITEOUT)
        }
        _ => false,
    })
}

fn is_opaque(directory: &OwnedFd) -> bool {
    OPAQUE.iter().any(|name| is_set(directory, name))
}

fn is_set(file: &OwnedFd, attribute: &CStr) -> bool {
    let mut value = [0_u8; 1];
    fs::fgetxattr(file, attribute, &mut value[..]) == Ok(1) && value == *b"y"
}

/// Creates a whiteout, which hides `name` in the layers below.
pub(super) fn create_whiteout(directory: &OwnedFd, name: &CStr) -> io::Result<()> {
    match fs::mknodat(directory, name, FileType::CharacterDevice, Mode::empty(), 0) {
        Err(Errno::PERM) => {
            let file = files::create(directory, name)?;
            Ok(fs::fsetxattr(file, WHITEOUT, b"y", XattrFlags::empty())?)
        }
        created => Ok(created?),
    }
}

//! Populates an empty volume from an image, atomically.
//!
//! A volume may be a mount point, or be mounted by running containers, so it cannot be replaced by a rename. The files are
//! copied to a staging directory inside it and flushed. Renaming that directory to [`COMMITTED`] is the commit point; its
//! entries are then moved up. The next user of the volume discards an uncommitted copy and completes a committed one.
//!
//! `flock(2)` serializes the users of one host. Hosts that share a network volume stage under different names.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FlockOperation, Mode, RenameFlags};
use rustix::io::Errno;
use shoal_fs::remove_tree_at;

use super::copy;
use crate::process_info::boot_id;

/// The prefix of staging directories, followed by the boot id.
const STAGING: &str = ".shoal-staging-";
const COMMITTED: &CStr = c".shoal-staged";

/// Whether the volume at `path` is empty, or holds an interrupted copy.
pub fn needs_population(path: &Path) -> bool {
    let check = |volume: File| Ok(!has_files(volume.as_fd())? || is_interrupted(volume.as_fd()));
    File::open(path).and_then(check).unwrap_or(false)
}

/// Completes or discards an interrupted copy into the volume at `path`. Blocks while a copy is in progress.
pub fn recover_population(path: &Path) -> io::Result<()> {
    populate(None, File::open(path)?.as_fd())
}

/// Recovers from an interrupted copy, then copies the directory `image` into `volume` if the volume is empty.
pub(super) fn populate(image: Option<BorrowedFd<'_>>, volume: BorrowedFd<'_>) -> io::Result<()> {
    // Applications may lock their data directory, so it is only locked when there is work. The order of the checks matters:
    // the committed directory exists from before the first file appears until after the last.
    if (image.is_none() || has_files(volume)?) && !is_interrupted(volume) {
        return Ok(());
    }
    rustix::fs::flock(volume, FlockOperation::LockExclusive)?;
    let populated = populate_locked(image, volume);
    // A container may mount the volume twice, and would wait for itself.
    rustix::fs::flock(volume, FlockOperation::Unlock)?;
    populated
}

fn populate_locked(image: Option<BorrowedFd<'_>>, volume: BorrowedFd<'_>) -> io::Result<()> {
    discard(volume, &staging_name())?;
    if exists(volume, COMMITTED) {
        return publish(volume);
    }
    let image = match image {
        Some(image) if !has_files(volume)? => copy::directory(image, c".")?,
        _ => return Ok(()),
    };
    if names(image.as_fd())?.is_empty() {
        // The volume stays empty, so this is repeated after a crash and needs no flush.
        discard_all(volume)?;
        return copy::keep(&image, &volume);
    }
    if let Err(error) = stage(&image, volume) {
        // Another host may have been faster, and have discarded our copy.
        if !exists(volume, COMMITTED) && !has_files(volume)? {
            discard_all(volume)?;
            return Err(error);
        }
        discard(volume, &staging_name())?;
    }
    publish(volume)?;
    copy::keep_times(&image, &volume)
}

/// Copies the files, flushes them and commits the copy.
fn stage(image: &OwnedFd, volume: BorrowedFd<'_>) -> io::Result<()> {
    let name = staging_name();
    rustix::fs::mkdirat(volume, &name, Mode::RWXU)?;
    copy::tree(image.as_fd(), copy::directory(volume, &name)?.as_fd())?;
    if has_files(volume)? {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    copy::keep(image, &volume)?;
    rustix::fs::syncfs(volume)?;
    rustix::fs::renameat(volume, &name, volume, COMMITTED)?;
    flush(volume)
}

/// Moves a committed copy into place. Files that are already in the volume are never replaced.
fn publish(volume: BorrowedFd<'_>) -> io::Result<()> {
    discard_all(volume)?;
    let staged = match copy::directory(volume, COMMITTED) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        // A container's own file or link of that name.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        staged => staged?,
    };
    for name in names(staged.as_fd())? {
        let moved =
            rustix::fs::renameat_with(&staged, &name, volume, &name, RenameFlags::NOREPLACE);
        let moved = match moved {
            // NFS supports no flags.
            Err(Errno::INVAL) if exists(volume, &name) => Ok(()),
            Err(Errno::INVAL) => rustix::fs::renameat(&staged, &name, volume, &name),
            moved => moved,
        };
        if !matches!(moved, Err(Errno::EXIST | Errno::NOENT)) {
            moved?;
        }
    }
    flush(volume)?;
    remove_tree_at(volume, COMMITTED)?;
    flush(volume)
}

fn discard_all(volume: BorrowedFd<'_>) -> io::Result<()> {
    let names = names(volume)?;
    let mut staged = names.iter().filter(|name| is_staging(name));
    staged.try_for_each(|name| discard(volume, name))
}

/// Renames a staging directory before removing it, so that its writer cannot commit a part of it.
fn discard(volume: BorrowedFd<'_>, name: &CStr) -> io::Result<()> {
    let trash = CString::new(format!("{STAGING}discarded"))?;
    if name != trash.as_c_str() && exists(volume, name) {
        remove_tree_at(volume, &trash)?;
        rustix::fs::renameat(volume, name, volume, &trash)?;
    }
    Ok(remove_tree_at(volume, &trash)?)
}

fn flush(directory: BorrowedFd<'_>) -> io::Result<()> {
    match rustix::fs::fsync(directory) {
        // Some network file systems cannot flush directories.
        Ok(()) | Err(Errno::INVAL) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

fn staging_name() -> CString {
    CString::new(format!("{STAGING}{}", boot_id())).expect("a boot id has no NUL")
}

fn is_staging(name: &CStr) -> bool {
    name.to_bytes().starts_with(STAGING.as_bytes())
}

fn is_interrupted(volume: BorrowedFd<'_>) -> bool {
    exists(volume, &staging_name()) || exists(volume, COMMITTED)
}

fn exists(directory: BorrowedFd<'_>, name: &CStr) -> bool {
    rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
}

/// Whether the volume has entries other than those of this module.
fn has_files(volume: BorrowedFd<'_>) -> io::Result<bool> {
    for entry in Dir::read_from(volume)? {
        let entry = entry?;
        let name = entry.file_name();
        if !matches!(name.to_bytes(), b"." | b"..") && name != COMMITTED && !is_staging(name) {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn names(directory: BorrowedFd<'_>) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(directory)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.to_bytes(), b"." | b"..") {
            names.push(name);
        }
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Populates a volume that holds `before` from an image with `a` and `sub/b`; returns the volume's entries.
    fn populated(before: &[&str], with_image: bool) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        let [image, volume] = ["image", "volume"].map(|name| directory.path().join(name));
        let write = |root: &Path, files: &[&str], text: &str| {
            fs::create_dir(root).unwrap();
            for path in files.iter().map(|file| root.join(file)) {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, text).unwrap();
            }
        };
        write(&image, &["a", "sub/b"], "image");
        write(&volume, before, "before");
        let (from, to) = (File::open(image).unwrap(), File::open(&volume).unwrap());
        populate(with_image.then(|| from.as_fd()), to.as_fd()).unwrap();
        let describe = |name: CString| {
            let name = name.into_string().unwrap();
            let path = volume.join(&name);
            let text = fs::read_to_string(&path).or_else(|_| fs::read_to_string(path.join("b")));
            format!("{name}={}", text.unwrap())
        };
        let mut found: Vec<_> = names(to.as_fd())
            .unwrap()
            .into_iter()
            .map(describe)
            .collect();
        found.sort();
        found
    }

    #[test]
    fn image_files_are_copied_only_into_an_empty_volume() {
        assert_eq!(populated(&[], true), ["a=image", "sub=image"]);
        assert_eq!(populated(&["own"], true), ["own=before"]);
        let reserved = populated(&[".shoal-staged"], true);
        assert_eq!(reserved, [".shoal-staged=before"]);
    }

    #[test]
    fn partially_copied_image_files_are_removed_from_a_volume() {
        let of_this_boot = format!("{STAGING}{}/a", boot_id());
        let of_another_boot = format!("{STAGING}other/a");
        for partial in [&of_this_boot, &of_another_boot] {
            assert_eq!(populated(&[partial], true), ["a=image", "sub=image"]);
        }
        assert!(populated(&[&of_this_boot], false).is_empty());
        assert_eq!(populated(&[&of_this_boot, "own"], true), ["own=before"]);
    }

    #[test]
    fn copying_image_files_into_a_volume_resumes_after_an_interruption() {
        for with_image in [true, false] {
            let found = populated(&["a", ".shoal-staged/sub/b"], with_image);
            assert_eq!(found, ["a=before", "sub=before"]);
        }
    }
}

//! Tries the daemon's file systems. Every call here may block for as long as a disk hangs.
//!
//! Direct IO reaches the device. Unlike a flush, it does not wait for other programs' data.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use nix::libc::{O_DIRECT, O_NOATIME, O_TMPFILE};
use parking_lot::Mutex;
use shoal_engine::image::DiskSpace;

use super::judge::{Disk, Role};

/// The directories in the data root that may be separate file systems.
const PARTS: [&str; 4] = ["volumes", "image", "containers", "swarm"];

/// A buffer with the alignment that direct IO needs.
#[repr(align(4096))]
struct Block([u8; 4096]);

/// Probes each file system once, and keeps the current directory in `position`. Unless `writes` is
/// set, a data root that seems to work is not written to.
pub(super) fn all(data: &Path, exec: &Path, writes: bool, position: &Mutex<PathBuf>) -> Vec<Disk> {
    let mut places = vec![(Role::DataRoot, data.to_owned())];
    places.extend(PARTS.map(|name| (Role::Part, data.join(name))));
    places.push((Role::ExecRoot, exec.to_owned()));

    let (mut disks, mut devices) = (Vec::new(), BTreeSet::new());
    for (role, path) in places {
        position.lock().clone_from(&path);
        // A read-only bind mount has the device of its source.
        let is_writable = accepts_changes(&path);
        let is_skipped = match fs::metadata(&path) {
            Ok(directory) => !devices.insert((directory.dev(), is_writable)),
            Err(error) => role == Role::Part && error.kind() == ErrorKind::NotFound,
        };
        if is_skipped {
            continue;
        }

        let is_sound = role == Role::DataRoot
            && !writes
            && is_writable
            && read(&path.join("instance")).is_ok();
        disks.push(Disk {
            error: if is_sound { None } else { write(&path).err() },
            space: DiskSpace::of(&path).unwrap_or_default(),
            role,
            path,
        });
    }
    disks
}

/// The kernel acquires write access before it looks for a file to remove. So this fails on a
/// read-only file system and blocks on a frozen one, but writes nothing.
fn accepts_changes(directory: &Path) -> bool {
    let removed = fs::remove_file(directory.join(".shoal-never-created"));
    removed
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::NotFound)
}

fn read(file: &Path) -> io::Result<usize> {
    open(file, O_DIRECT | O_NOATIME)?.read(&mut Block([0; 4096]).0)
}

/// Writes to a file without a name, which no crash can leave behind.
fn write(directory: &Path) -> io::Result<()> {
    let attempt = |flags| open(directory, O_TMPFILE | flags)?.write_all(&Block([1; 4096]).0);
    // Not every file system has direct IO, or such files.
    match attempt(O_DIRECT) {
        Err(error) if error.kind() == ErrorKind::InvalidInput => attempt(0),
        Err(error) if error.kind() == ErrorKind::Unsupported => Ok(()),
        result => result,
    }
}

/// Always requests write access, which ext4 refuses after an error.
fn open(path: &Path, flags: i32) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .mode(0o600)
        .custom_flags(flags)
        .open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_system_is_probed_once_and_no_file_remains() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("volumes")).unwrap();

        let disks = all(
            root.path(),
            &root.path().join("gone"),
            true,
            &Mutex::default(),
        );
        let found: Vec<_> = disks
            .iter()
            .map(|disk| (disk.role, disk.error.is_some()))
            .collect();
        assert_eq!(found, [(Role::DataRoot, false), (Role::ExecRoot, true)]);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}

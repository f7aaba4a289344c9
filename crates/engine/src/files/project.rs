//! Prepares the volumes that replace the [paths of a project](shoal_types::project_files).
//!
//! Other containers may be using such a volume, so all paths are resolved through [`Root`].

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid},
    io::Errno,
};
use shoal_image::archive::TarReader;
use shoal_types::ContainerId;

use super::{
    root::{Root, join, kind, names, open, reopen},
    unpack::{Rules, unpack},
};
use crate::{
    blueprint::VolumeUse,
    json_file::failed,
    volumes::{Volume, VolumeError, Volumes},
};

/// Up to this many files are flushed one by one, which does not wait for other programs' writes.
const MAX_SINGLE_FLUSHES: usize = 64;
/// These limits bound the memory that an extraction needs.
const MAX_ENTRIES: usize = 200_000;
const MAX_PATH_BYTES: usize = 64 << 20;

/// One container's mount of a project's path.
#[derive(Debug)]
pub struct ProjectMount {
    pub volume: VolumeUse,
    pub read_only: bool,
    pub container: ContainerId,
    /// The container's user and group.
    pub user: (u32, u32),
    /// The archive with the initial content.
    pub archive: Option<PathBuf>,
    /// The container's other mounts below this one: the relative path, and whether it is a file.
    pub inner: Vec<(PathBuf, bool)>,
}

impl ProjectMount {
    /// Creates and fills the volume if needed, and makes it usable for the container. Blocks.
    pub fn prepare(&self, volumes: &Volumes) -> Result<Volume, VolumeError> {
        let archive = self.archive.as_ref();
        let write = archive.map(|archive| |into: &Path| self.extract(archive, into));
        let volume = volumes.seed(&self.volume, self.container, write)?;

        if !volume.has_file_system() {
            let adapted = self.adapt(&volume.mountpoint);
            adapted.map_err(failed("prepare", &volume.mountpoint))?;
        }
        Ok(volume)
    }

    fn extract(&self, archive: &Path, into: &Path) -> io::Result<()> {
        check_limits(BufReader::new(File::open(archive)?))?;

        let root = Root::new(open(into)?);
        let rules = Rules {
            is_restore: true,
            ..Rules::default()
        };
        let archive = BufReader::new(File::open(archive)?);
        unpack(&root, Vec::new(), archive, rules).map_err(io::Error::other)?;

        let (now, mut count) = (SystemTime::now(), 0);
        walk(&root, b"", |found, stat| {
            let file = File::from(reopen(found, OFlags::RDONLY)?);
            if self.volume.anonymous {
                // Shipped files have no times in their archive, but HTTP caches depend on them.
                file.set_modified(now)?;
                let of_owner = (stat.st_mode >> 6) & 0o5;
                if !self.has_access(stat, of_owner) {
                    self.give_to_user(found)?;
                }
            }
            count += 1;
            if count <= MAX_SINGLE_FLUSHES {
                file.sync_all()?;
            }
            Ok(())
        })?;
        if count > MAX_SINGLE_FLUSHES {
            fs::syncfs(File::open(into)?)?;
        }
        Ok(())
    }

    fn adapt(&self, directory: &Path) -> io::Result<()> {
        let root = Root::new(open(directory)?);
        let subpath = Path::new(&self.volume.subpath);
        create(&root, subpath, false)?;
        // The runtime cannot create a mount point in a read-only mount.
        for (path, is_file) in &self.inner {
            create(&root, &subpath.join(path), *is_file)?;
        }

        // With Compose, the user would run chown on the host.
        let path = root.resolve(self.volume.subpath.as_bytes())?;
        let top = root.find(&path)?;
        let top_stat = fs::fstat(&top)?;
        if self.read_only || top_stat.st_uid != 0 || self.has_access(&top_stat, 0o2) {
            return Ok(());
        }
        walk(&root, &path, |found, stat| {
            if stat.st_uid == 0 && stat.st_ino != top_stat.st_ino {
                self.give_to_user(found)?;
            }
            Ok(())
        })?;
        // The top comes last, so that an interrupted change is repeated.
        self.give_to_user(&top)
    }

    /// Returns whether the container's user has all permissions in `wanted`, such as 4 to read.
    fn has_access(&self, stat: &Stat, wanted: u32) -> bool {
        let shift = match self.user {
            (0, _) => return true,
            (user, _) if user == stat.st_uid => 6,
            (_, group) if group == stat.st_gid => 3,
            _ => 0,
        };
        (stat.st_mode >> shift) & wanted == wanted
    }

    fn give_to_user(&self, found: &OwnedFd) -> io::Result<()> {
        let (user, group) = (Uid::from_raw(self.user.0), Gid::from_raw(self.user.1));
        Ok(fs::chownat(
            found,
            "",
            Some(user),
            Some(group),
            AtFlags::EMPTY_PATH,
        )?)
    }
}

/// Refuses an archive that is compressed or has too many entries.
fn check_limits(mut archive: impl BufRead) -> io::Result<()> {
    if archive.fill_buf()?.first() != Some(&b'.') {
        return Err(io::Error::other(
            "the archive must be a plain tar file whose first name starts with a dot",
        ));
    }

    let (mut tar, mut entries, mut bytes) = (TarReader::new(archive), 0, 0);
    while let Some(member) = tar.next().map_err(io::Error::other)? {
        entries += 1;
        bytes += member.path.len();
        if entries > MAX_ENTRIES || bytes > MAX_PATH_BYTES {
            return Err(io::Error::other("the archive has too many entries"));
        }
    }
    Ok(())
}

/// Creates an empty file or directory, unless `path` exists.
fn create(root: &Root, path: &Path, is_file: bool) -> Result<(), Errno> {
    let (true, Some(parent), Some(name)) = (is_file, path.parent(), path.file_name()) else {
        return root.create_directories(path.as_os_str().as_bytes());
    };

    let parent = parent.as_os_str().as_bytes();
    root.create_directories(parent)?;
    let parent = root.find(&root.resolve(parent)?)?;
    match fs::mknodat(
        parent,
        name,
        FileType::RegularFile,
        Mode::from_raw_mode(0o644),
        0,
    ) {
        Err(Errno::EXIST) => Ok(()),
        created => created,
    }
}

/// Visits `top`, and the directories and regular files below it.
fn walk(
    root: &Root,
    top: &[u8],
    mut visit: impl FnMut(&OwnedFd, &Stat) -> io::Result<()>,
) -> io::Result<()> {
    let mut pending = vec![top.to_vec()];
    while let Some(path) = pending.pop() {
        let found = match root.find(&path) {
            Err(Errno::NOENT) => continue,
            found => found?,
        };
        let stat = fs::fstat(&found)?;
        match kind(&stat) {
            FileType::Directory => pending.extend(names(&found)?.iter().map(|n| join(&path, n))),
            FileType::RegularFile => {}
            _ => continue,
        }
        visit(&found, &stat)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an archive of the root directory and `count` entries named `name`.
    fn archive(name: &str, count: usize) -> Vec<u8> {
        let entry = |name: &str| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Directory);
            header.set_size(0);
            let mut builder = tar::Builder::new(Vec::new());
            builder.append_data(&mut header, name, io::empty()).unwrap();
            builder.get_ref().clone()
        };
        [entry("."), entry(name).repeat(count), vec![0; 1024]].concat()
    }

    fn error(bytes: &[u8]) -> String {
        check_limits(bytes).unwrap_err().to_string()
    }

    #[test]
    fn a_compressed_archive_is_refused() {
        let long = "a".repeat(4000);
        check_limits(archive(&long, 10).as_slice()).unwrap();

        assert!(error(b"\x1f\x8b\x08").contains("plain tar file"));
    }

    mod limits_slow {
        use super::*;

        #[test]
        #[ignore = "slow tier: tests/run.sh --full"]
        fn an_archive_with_too_many_entries_is_refused() {
            let long = "a".repeat(4000);
            assert!(error(&archive("a", MAX_ENTRIES)).contains("too many"));
            assert!(error(&archive(&long, MAX_PATH_BYTES / long.len() + 1)).contains("too many"));
        }
    }
}

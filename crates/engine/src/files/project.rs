//! Prepares the volumes that replace the [paths of a project](shoal_types::project_files).
//!
//! Other containers may be using such a volume, so all paths are resolved through [`Root`].

use std::{
    fs::File,
    io::{self, BufRead, BufReader},
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid},
    io::Errno,
};
use shoal_image::archive::{Member, TarReader};
use shoal_types::{
    ContainerId, anonymous,
    project_files::{FileTime, MIGRATED_LABEL, Update, image_in},
};

use super::{
    root::{Root, join, kind, names, open, reopen},
    shipped::{REPLICA_FILES, Shipped},
    unpack::{Rules, unpack_edited},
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

/// The user and group of the Git checkouts of release 0.5.0.
const CHECKOUT_OWNER: (u32, u32) = (65534, 65528);

/// One container's mount of a project's path.
#[derive(Debug, Clone)]
pub struct ProjectMount {
    pub volume: VolumeUse,
    pub read_only: bool,
    pub container: ContainerId,
    /// The container's user and group.
    pub user: (u32, u32),
    /// The archive with the content, if the volume [needs it](Self::needs_archive).
    pub archive: Option<PathBuf>,
    /// The file with the archive's [times](FileTime), if it has any.
    pub times: Option<PathBuf>,
    /// The container's other mounts below this one: the relative path, and whether it is a file.
    pub inner: Vec<(PathBuf, bool)>,
}

impl ProjectMount {
    /// Returns whether the volume lacks the content of the mount's files image. Blocks.
    pub fn needs_archive(&self, volumes: &Volumes) -> bool {
        match self.version() {
            Some((version, _)) => !self
                .shipped(volumes)
                .is_ok_and(|found| found.is_at(&version)),
            None => volumes.needs_seed(&self.volume.name),
        }
    }

    /// Returns the files that both the service and this version have changed, unless the volume
    /// returns to a version that it has had. Blocks, and changes nothing.
    pub fn conflicts(&self, volumes: &Arc<Volumes>) -> Result<Vec<String>, VolumeError> {
        let (Some(archive), Some((version, update))) = (&self.archive, self.version()) else {
            return Ok(Vec::new());
        };
        let staging = volumes.scratch()?;

        let found = volumes.exclusively(&self.volume.name, || match self.shipped(volumes) {
            Ok(mut shipped) if !shipped.has_had(&version) => {
                self.extract(archive, staging.path())?;
                Ok(shipped.compare(staging.path(), update)?.conflicts())
            }
            _ => Ok(Vec::new()),
        });
        Ok(found.map_err(failed("read", &volumes.mountpoint(&self.volume.name)))?)
    }

    /// Creates, fills or updates the volume, and makes it usable for the container. Also returns
    /// whether a conflict has kept out a new file, although the path's rule does not say so. Blocks.
    pub fn prepare(&self, volumes: &Arc<Volumes>) -> Result<(Volume, bool), VolumeError> {
        let archive = self.archive.as_ref().filter(|_| self.part().is_none());
        let write = archive.map(|archive| |into: &Path| self.fill(archive, into, ""));
        let volume = volumes.seed(&self.volume, self.container, write)?;

        let mut has_conflicts = false;
        if !volume.has_file_system() {
            let prepared = volumes.exclusively(&volume.name, || {
                has_conflicts = self.update(volumes)?;
                self.adapt(&volume.mountpoint)
            });
            prepared.map_err(failed("prepare", &volume.mountpoint))?;
        }
        Ok((volume, has_conflicts))
    }

    /// Repairs the owners in the volume of a container that is already running. Blocks.
    pub fn repair(&self, volumes: &Arc<Volumes>) -> io::Result<()> {
        volumes.exclusively(&self.volume.name, || {
            let directory = volumes.mountpoint(&self.volume.name);
            let root = Root::new(open(&directory)?);
            if repair_owners(&root, &root.resolve(self.volume.subpath.as_bytes())?)? {
                self.adapt(&directory)?;
            }
            Ok(())
        })
    }

    /// Keeps what an ended container wrote to a single file after an update replaced it. Blocks.
    pub fn carry_writes(&self, volumes: &Arc<Volumes>) -> io::Result<()> {
        let Some((version, _)) = self.version().filter(|(_, rule)| *rule != Update::Replace) else {
            return Ok(());
        };
        volumes.exclusively(&self.volume.name, || match self.shipped(volumes) {
            Ok(mut shipped) if shipped.has_had(&version) && !shipped.is_at(&version) => {
                shipped.carry_writes()
            }
            _ => Ok(()),
        })
    }

    /// Identifies the files together with their rule, because a new rule may resolve conflicts.
    fn version(&self) -> Option<(String, Update)> {
        let (id, update) = image_in(&self.volume.labels).zip(Update::of(&self.volume.labels))?;
        Some((format!("{id} {}", update.as_str()), update))
    }

    /// Returns the mount's directory in the volume of its slot, if each replica has its own copy.
    fn part(&self) -> Option<&[u8]> {
        anonymous::generation(&self.volume.name)?;
        Some(self.volume.subpath.split_once('/')?.0.as_bytes())
    }

    fn shipped(&self, volumes: &Volumes) -> io::Result<Shipped> {
        let (home, files) = self
            .part()
            .map(|part| (part, REPLICA_FILES))
            .unwrap_or_default();
        let mut shipped = Shipped::open(&volumes.mountpoint(&self.volume.name), home, files)?;
        shipped.migrated_at = self
            .volume
            .labels
            .get(MIGRATED_LABEL)
            .and_then(|time| time.parse().ok());
        Ok(shipped)
    }

    fn update(&self, volumes: &Arc<Volumes>) -> io::Result<bool> {
        let (Some(archive), Some((version, update))) = (&self.archive, self.version()) else {
            return Ok(false);
        };
        let scratch = volumes.scratch().map_err(io::Error::other)?;
        let (name, staging) = (&self.volume.name, scratch.path());

        let root = Root::new(open(&volumes.mountpoint(name))?);
        if let Some(part) = self.part()
            && names(&root.find(part)?)?.is_empty()
        {
            let filled = staging.join("part");
            std::fs::create_dir_all(filled.join(REPLICA_FILES))?;
            self.fill(archive, &filled, REPLICA_FILES)?;

            let top = reopen(&root.find(b"")?, OFlags::DIRECTORY)?;
            fs::renameat(fs::CWD, &filled, &top, part)?;
            fs::fsync(top)?;
            return Ok(false);
        }

        let mut shipped = self.shipped(volumes)?;
        if shipped.is_at(&version) {
            return Ok(false);
        }
        self.extract(archive, staging)?;
        let incoming = shipped.compare(staging, update)?;
        let conflicts = incoming.conflicts();
        if let Some(first) = conflicts.first() {
            tracing::warn!(
                volume.name = name,
                first,
                count = conflicts.len(),
                "keeping files that a service has changed, although the deployment has new versions"
            );
        }

        let inner = self.inner.iter().filter(|_| self.part().is_some());
        let mount_points: Vec<_> = inner.map(|(path, _)| path.as_os_str().as_bytes()).collect();
        shipped.apply(&incoming, &version, &mount_points)?;
        Ok(!conflicts.is_empty() && !update.accepts_conflicts())
    }

    /// Writes the first content to the directory `files` below `home`, and its manifest to `home`.
    fn fill(&self, archive: &Path, home: &Path, files: &str) -> io::Result<()> {
        self.extract(archive, &home.join(files))?;
        if let Some((version, _)) = self.version() {
            let modified = home.metadata()?.modified()?;
            Shipped::open(home, b"", files)?.record_all(version)?;
            File::open(home)?.set_modified(modified)?;
        }
        flush(home)
    }

    fn extract(&self, archive: &Path, into: &Path) -> io::Result<()> {
        check_limits(BufReader::new(File::open(archive)?))?;

        // Only an archive that is sent once has its own times, but HTTP caches depend on them.
        let is_timeless = self.volume.anonymous || self.version().is_some();
        let times: Vec<Option<FileTime>> = match &self.times {
            Some(path) => serde_json::from_slice(&std::fs::read(path)?)?,
            None => Vec::new(),
        };
        let (mut times, now) = (times.into_iter(), SystemTime::now());
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = FileTime((now.as_secs().cast_signed(), now.subsec_nanos()), false);
        let mut set_time = |member: &mut Member| {
            if is_timeless {
                FileTime(member.mtime, member.has_holes) = times.next().flatten().unwrap_or(now);
            }
        };

        let root = Root::new(open(into)?);
        let rules = Rules {
            is_restore: true,
            ..Rules::default()
        };
        let archive = BufReader::new(File::open(archive)?);
        unpack_edited(&root, Vec::new(), archive, rules, &mut set_time)
            .map_err(io::Error::other)?;

        if !is_timeless {
            return Ok(());
        }
        walk(&root, b"", |found, stat| {
            let of_owner = (stat.st_mode >> 6) & 0o5;
            if !self.has_access(stat, of_owner) {
                set_owner(found, self.user)?;
            }
            Ok(())
        })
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
        repair_owners(&root, &path)?;
        let top_stat = fs::fstat(&top)?;
        // A replica's copy has no other user, and the service's user may have changed.
        let owner = if self.part().is_some() {
            top_stat.st_uid
        } else {
            0
        };
        if self.read_only || top_stat.st_uid != owner || self.has_access(&top_stat, 0o2) {
            return Ok(());
        }
        walk(&root, &path, |found, stat| {
            if stat.st_uid == owner && stat.st_ino != top_stat.st_ino {
                set_owner(found, self.user)?;
            }
            Ok(())
        })?;
        // The top comes last, so that an interrupted change is repeated.
        set_owner(&top, self.user)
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
}

fn set_owner(found: &OwnedFd, (user, group): (u32, u32)) -> io::Result<()> {
    let (user, group) = (Some(Uid::from_raw(user)), Some(Gid::from_raw(group)));
    Ok(fs::chownat(found, "", user, group, AtFlags::EMPTY_PATH)?)
}

/// Gives root the files that release 0.5.0 has deployed with the owner of its Git checkout.
/// Returns whether there were any.
fn repair_owners(root: &Root, path: &[u8]) -> io::Result<bool> {
    let top = root.find(path)?;
    let top_stat = fs::fstat(&top)?;
    let is_wrong = |stat: &Stat| (stat.st_uid, stat.st_gid) == CHECKOUT_OWNER;
    if !is_wrong(&top_stat) {
        return Ok(false);
    }

    walk(root, path, |found, stat| {
        if is_wrong(stat) && stat.st_ino != top_stat.st_ino {
            set_owner(found, (0, 0))?;
        }
        Ok(())
    })?;

    // The top comes last, so that an interrupted repair is repeated.
    set_owner(&top, (0, 0))?;
    Ok(true)
}

fn flush(directory: &Path) -> io::Result<()> {
    let mut count = 0;
    walk(&Root::new(open(directory)?), b"", |found, _| {
        count += 1;
        if count <= MAX_SINGLE_FLUSHES {
            fs::fsync(reopen(found, OFlags::RDONLY)?)?;
        }
        Ok(())
    })?;
    if count > MAX_SINGLE_FLUSHES {
        fs::syncfs(File::open(directory)?)?;
    }
    Ok(())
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
    walk_all(root, top, |_, found, stat| match kind(stat) {
        FileType::Directory | FileType::RegularFile => visit(found, stat),
        _ => Ok(()),
    })
}

/// Visits `top` and everything below it, each with its path.
pub(super) fn walk_all(
    root: &Root,
    top: &[u8],
    mut visit: impl FnMut(&[u8], &OwnedFd, &Stat) -> io::Result<()>,
) -> io::Result<()> {
    let mut pending = vec![top.to_vec()];
    while let Some(path) = pending.pop() {
        let found = match root.find(&path) {
            Err(Errno::NOENT) => continue,
            found => found?,
        };
        let stat = fs::fstat(&found)?;
        if kind(&stat) == FileType::Directory {
            pending.extend(names(&found)?.iter().map(|name| join(&path, name)));
        }
        visit(&path, &found, &stat)?;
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

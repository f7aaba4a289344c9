//! Prepares the volumes that replace the [paths of a project](shoal_types::project_files).
//!
//! Other containers may be using such a volume, so all paths are resolved through [`Root`].

mod archive;
mod sharing;

use std::{
    fs::File,
    io::{self, BufReader},
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Stat, Uid},
    io::Errno,
};
use shoal_image::archive::Member;
use shoal_types::{
    ContainerId, anonymous,
    project_files::{FileTime, MIGRATED_LABEL, Update, image_in},
};

use self::{
    archive::{BUFFER, Filter, Selection},
    sharing::Sharing,
};
use super::{
    root::{Root, join, kind, names, open, reopen},
    shipped::{Incoming, REPLICA_FILES, Shipped, Unchanged},
    unpack::{Rules, unpack_edited},
};
use crate::{
    blueprint::VolumeUse,
    json_file::failed,
    volumes::{Volume, VolumeError, Volumes},
};

/// Up to this many files are flushed one by one, which does not wait for other programs' writes.
const MAX_SINGLE_FLUSHES: usize = 64;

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
    /// The parts of the archive with the content, if the volume [needs it](Self::needs_archive).
    pub archive: Option<Vec<PathBuf>>,
    /// The directory that the slot's previous task mounts here read-only, if it is that task's own.
    pub predecessor: Option<PathBuf>,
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
            Ok(mut shipped) if !shipped.has_had(&version) => Ok(self
                .compare(&mut shipped, archive, staging.path(), update)?
                .conflicts()),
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
        let incoming = self.compare(&mut shipped, archive, staging, update)?;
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

    /// Extracts the files that differ from those that were last shipped, and plans their update.
    fn compare(
        &self,
        shipped: &mut Shipped,
        archive: &[PathBuf],
        staging: &Path,
        update: Update,
    ) -> io::Result<Incoming> {
        let mut unchanged = Unchanged::default();
        self.extract(archive, staging, &mut |path, member, data| {
            unchanged.add(shipped, path, member, data)
        })?;
        shipped.compare(staging, unchanged, update)
    }

    /// Writes the first content to the directory `files` below `home`, and its manifest to `home`.
    fn fill(&self, archive: &[PathBuf], home: &Path, files: &str) -> io::Result<()> {
        // A small path is copied, because programs such as cron refuse a file with a second name.
        let is_shared = archive.len() > 1
            && self.read_only
            && self.volume.anonymous
            && self.version().is_none()
            && self.times.is_none();
        let (predecessor, into) = (
            self.predecessor.as_ref().filter(|_| is_shared),
            home.join(files),
        );
        let mut sharing = predecessor.and_then(|old| Sharing::open(old, &into).ok());
        let entries = self.extract(archive, &into, &mut |path, member, data| {
            // The predecessor's files can disappear at any time.
            let link =
                |old: &mut Sharing| old.link(path, member, data, |stat| self.can_use(stat)).ok();
            Ok(sharing.as_mut().and_then(link) == Some(true))
        })?;
        if let Some((version, _)) = self.version() {
            let modified = home.metadata()?.modified()?;
            Shipped::open(home, b"", files)?.record_all(version)?;
            File::open(home)?.set_modified(modified)?;
        }
        flush(home, entries)
    }

    /// Returns the number of members, including the omitted ones.
    fn extract(
        &self,
        archive: &[PathBuf],
        into: &Path,
        is_omitted: Filter<'_>,
    ) -> io::Result<usize> {
        let (archive, remaining) = Selection::of(archive, is_omitted)?;
        let entries = archive.members;

        // Only an archive that is sent once has its own times, but HTTP caches depend on them.
        let is_timeless = self.volume.anonymous || self.version().is_some();
        let times: Vec<Option<FileTime>> = match &self.times {
            Some(path) => serde_json::from_slice(&std::fs::read(path)?)?,
            None => Vec::new(),
        };
        let mut times = remaining.iter().map(|index| *times.get(*index)?);
        let now = SystemTime::now();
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
        let archive = BufReader::with_capacity(BUFFER, archive);
        unpack_edited(&root, Vec::new(), archive, rules, &mut set_time)
            .map_err(io::Error::other)?;

        if is_timeless && self.user.0 != 0 {
            walk(&root, b"", |found, stat| {
                if !self.can_use(stat) {
                    set_owner(found, self.user)?;
                }
                Ok(())
            })?;
        }
        Ok(entries)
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

    /// Returns whether the container's user can read and execute a file as its owner can.
    fn can_use(&self, stat: &Stat) -> bool {
        self.has_access(stat, (stat.st_mode >> 6) & 0o5)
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

fn flush(directory: &Path, entries: usize) -> io::Result<()> {
    if entries > MAX_SINGLE_FLUSHES {
        return Ok(fs::syncfs(File::open(directory)?)?);
    }
    walk(&Root::new(open(directory)?), b"", |found, _| {
        Ok(fs::fsync(reopen(found, OFlags::RDONLY)?)?)
    })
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

//! Brings a deployment's changed files into a directory that a service writes to.
//!
//! A manifest records the files as they were shipped, which tells them from the service's own. It
//! is inside the volume, so moves, snapshots and backups keep the two consistent. Containers may be
//! using the volume, so all paths are resolved through [`Root`], and the manifest is untrusted.

mod plan;
mod single_file;
#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::BTreeSet,
    fs::File,
    io::{self, BufReader, Read, Write as _},
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::fs::{MetadataExt as _, fchown},
    },
    path::Path,
};

use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Uid},
    io::Errno,
};
use serde::{Deserialize, Deserializer, Serialize, de};
use shoal_image::{HashingWriter, archive::Member};
use shoal_types::project_files::{SINGLE_FILE, Update};

use self::plan::{Entries, Entry, Format, Plan, Versions, is_media, is_same, split};
use super::{
    project::walk_all,
    root::{Root, kind, open, reopen},
};

/// The directory with a replica's files. Their manifest is beside it, where no container sees it.
pub const REPLICA_FILES: &str = "files";

const MANIFEST: &str = ".shoal-shipped";
/// The name of a file until it is complete.
const UNFINISHED: &str = ".shoal-new";
/// A link to the replaced version of a single file, which a container may still have mounted.
const REPLACED: &str = ".shoal-replaced";
const MAX_MANIFEST_BYTES: u64 = 128 << 20;
/// An update may delete all files of one version, and create those of the next.
const MAX_LISTED: usize = 400_000;
const MAX_LISTED_BYTES: u64 = 8 << 30;
const REMEMBERED_VERSIONS: usize = 20;
/// A file is binary if this many of its first bytes include a zero.
const SNIFFED_BYTES: u64 = 8000;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Manifest {
    /// The versions that were applied, newest first.
    #[serde(deserialize_with = "bounded")]
    versions: Vec<String>,
    files: Entries,
    /// The changes of an unfinished update, each of which may have happened. `None` is a deletion.
    #[serde(deserialize_with = "bounded")]
    pending: Vec<(String, Option<Entry>)>,
    /// The content of [`REPLACED`] after which its writes are missing from the current file.
    replaced: Option<Entry>,
}

impl Manifest {
    /// Files of the listed sizes are hashed, so a forged manifest could keep the daemon busy.
    fn is_plausible(&self) -> bool {
        let entries = self
            .files
            .values()
            .chain(self.pending.iter().flat_map(|(_, entry)| entry));
        entries.map(|entry| entry.size).fold(0, u64::saturating_add) <= MAX_LISTED_BYTES
    }
}

/// Reads a list whose items need far more memory than their JSON does.
fn bounded<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Vec<T>, D::Error> {
    struct Items<T>(Vec<T>);

    impl<'de, T: Deserialize<'de>> de::Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "at most {MAX_LISTED} items")
        }

        fn visit_seq<A: de::SeqAccess<'de>>(mut self, mut list: A) -> Result<Vec<T>, A::Error> {
            while let Some(item) = list.next_element()? {
                if self.0.len() == MAX_LISTED {
                    return Err(de::Error::invalid_length(MAX_LISTED + 1, &self));
                }
                self.0.push(item);
            }
            Ok(self.0)
        }
    }

    from.deserialize_seq(Items(Vec::new()))
}

/// What a service has done to its copy of the shipped files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writes {
    None,
    AddedFiles,
    /// It has changed a shipped file, or added what may be a database.
    State,
}

/// A directory with shipped files.
pub(crate) struct Shipped {
    /// The directory with the manifest.
    home: Root,
    files: Root,
    manifest: Manifest,
    /// A file up to this Unix time came from a migration, and is not the service's own.
    pub(super) migrated_at: Option<i64>,
}

/// An extracted version, and the changes that it would make.
pub(super) struct Incoming {
    files: Root,
    entries: Entries,
    plan: Plan,
}

impl Incoming {
    /// Returns the paths that both the service and the deployment have changed.
    pub(super) fn conflicts(&self) -> Vec<String> {
        let paths = self.plan.conflicts.iter();
        paths
            .map(|path| String::from_utf8_lossy(&bytes(path)).into_owned())
            .collect()
    }
}

/// The files of a new version that are as they were last shipped, and need not be extracted.
#[derive(Default)]
pub(super) struct Unchanged(Entries);

impl Unchanged {
    /// Adds the file `path` of an archive if `shipped` has had it with this mode and `data`.
    pub(super) fn add(
        &mut self,
        shipped: &Shipped,
        path: &[u8],
        member: &Member,
        data: &mut dyn Read,
    ) -> io::Result<bool> {
        let (path, manifest) = (key(path), &shipped.manifest);
        let Some(old) = manifest.files.get(&path).filter(|old| {
            let is_file = !matches!(old.format, Format::Directory | Format::Link);
            is_file
                && (old.size, old.mode) == (member.size, member.mode)
                && manifest.pending.is_empty()
        }) else {
            return Ok(false);
        };

        let mut hasher = HashingWriter::new(io::sink());
        io::copy(data, &mut hasher)?;
        let is_same = hasher.finish().1.hex() == old.digest;
        self.0.extend(is_same.then(|| (path, old.clone())));
        Ok(is_same)
    }
}

impl Shipped {
    /// Opens the directory `files` below `home`, which is relative to `volume`.
    pub(crate) fn open(volume: &Path, home: &[u8], files: &str) -> io::Result<Self> {
        let home = Root::new(Root::new(open(volume)?).find(home)?);
        let files = Root::new(home.find(files.as_bytes())?);

        // Without a manifest, all existing files count as the service's own.
        let manifest = match find(&home, MANIFEST)? {
            Some(found) if kind(&fs::fstat(&found)?) == FileType::RegularFile => {
                let file = File::from(reopen(&found, OFlags::RDONLY)?);
                match serde_json::from_reader(BufReader::new(file.take(MAX_MANIFEST_BYTES))) {
                    Err(error) if error.is_io() => return Err(error.into()),
                    parsed => parsed
                        .ok()
                        .filter(Manifest::is_plausible)
                        .unwrap_or_default(),
                }
            }
            _ => Manifest::default(),
        };
        Ok(Self {
            home,
            files,
            manifest,
            migrated_at: None,
        })
    }

    /// Records all files of a newly extracted directory as shipped.
    pub(super) fn record_all(mut self, version: String) -> io::Result<()> {
        self.manifest = Manifest {
            versions: vec![version],
            files: read_all(&self.files)?,
            ..Manifest::default()
        };
        self.save()
    }

    pub(super) fn is_at(&self, version: &str) -> bool {
        let Manifest {
            versions, pending, ..
        } = &self.manifest;
        pending.is_empty() && versions.first().is_some_and(|newest| newest == version)
    }

    pub(super) fn has_had(&self, version: &str) -> bool {
        self.manifest.versions.iter().any(|other| other == version)
    }

    /// Looks for the service's writes. Shipped files are compared by size and time.
    pub(crate) fn writes(&self) -> io::Result<Writes> {
        let shipped = &self.manifest.files;
        let pending: BTreeSet<_> = self.manifest.pending.iter().map(|(path, _)| path).collect();
        for (path, entry) in shipped {
            if entry.format != Format::Directory
                && !pending.contains(path)
                && let Some(found) = find(&self.files, path)?
            {
                let now = File::from(found).metadata()?;
                // An export and import keeps only whole seconds.
                let has_same_time = now.mtime() == entry.modified.0
                    && [0, entry.modified.1].contains(&now.mtime_nsec());
                if now.len() != entry.size || !has_same_time {
                    return Ok(Writes::State);
                }
            }
        }

        let mut writes = Writes::None;
        walk_all(&self.files, b"", |path, found, stat| {
            // Directories and empty files may be mount points.
            let is_blank = kind(stat) == FileType::Directory || stat.st_size == 0;
            let path = key(path);
            let is_ours = [REPLACED, UNFINISHED].contains(&split(&path).1)
                || shipped.contains_key(&path)
                || pending.contains(&path);
            if is_blank || is_ours || writes == Writes::State {
                return Ok(());
            }

            let may_be_database = kind(stat) == FileType::RegularFile
                && !is_media(&path)
                && start_of(&reopen(found, OFlags::RDONLY)?.into())?.contains(&0);
            writes = if may_be_database {
                Writes::State
            } else {
                Writes::AddedFiles
            };
            Ok(())
        })?;
        Ok(writes)
    }

    /// Plans the update to the files in `staging` and the `unchanged` ones. It changes nothing on disk.
    pub(super) fn compare(
        &mut self,
        staging: &Path,
        unchanged: Unchanged,
        update: Update,
    ) -> io::Result<Incoming> {
        self.record_pending()?;
        let (files, base) = (Root::new(open(staging)?), &self.manifest.files);

        let Unchanged(mut entries) = unchanged;
        entries.extend(read_all(&files)?);

        let mut found = Entries::new();
        for path in plan::examined(base, &entries) {
            let known = [base.get(&path), entries.get(&path)];
            let may_match = |size| known.iter().flatten().any(|entry| entry.size == size);
            found.extend(read(&self.files, &path, may_match)?.map(|entry| (path, entry)));
        }

        let is_replaced = |(path, old): &(&String, &Entry)| {
            old.is_directory() && entries.get(*path).is_some_and(|new| !new.is_directory())
        };
        let replaced: Vec<_> = found
            .iter()
            .filter(is_replaced)
            .map(|(path, _)| bytes(path))
            .collect();
        for directory in replaced {
            walk_all(&self.files, &directory, |path, _, _| {
                let path = key(path);
                if !found.contains_key(&path) {
                    found.extend(read(&self.files, &path, |_| false)?.map(|entry| (path, entry)));
                }
                Ok(())
            })?;
        }

        // Only an edited file counts as shipped, so no checkout deletes those that it lacks.
        let mut base = Cow::Borrowed(base);
        for (path, old) in &found {
            if Some(old.modified.0) <= self.migrated_at
                && !base.contains_key(path)
                && !plan::may_be_database(path, old)
                && entries
                    .get(path)
                    .is_some_and(|new| new.size > 0 && !is_same(Some(new), Some(old)))
            {
                base.to_mut().insert(path.clone(), old.clone());
            }
        }

        let plan = Versions {
            base: &base,
            new: &entries,
            found: &found,
            update,
        }
        .plan();
        Ok(Incoming {
            files,
            entries,
            plan,
        })
    }

    /// Makes the changes, except at `mount_points`: replacing one would detach a running
    /// container's mount. After an interruption, any version can be applied next.
    pub(super) fn apply(
        &mut self,
        incoming: &Incoming,
        version: &str,
        mount_points: &[&[u8]],
    ) -> io::Result<()> {
        // After a crash, the stored entry could describe either file.
        let has_changes = !incoming.plan.changes.is_empty();
        let replaced = self.manifest.replaced.take_if(|_| has_changes);
        self.announce(incoming, mount_points)?;

        // Deletions come first and from the inside, so that a file can replace a directory.
        let changes = self.manifest.pending.clone();
        for (path, _) in changes.iter().rev().filter(|(_, new)| new.is_none()) {
            if let Some(parent) = find(&self.files, split(path).0)? {
                remove(&parent, &bytes(split(path).1))?;
            }
        }
        for (path, new) in &changes {
            if let Some(new) = new {
                self.install(&incoming.files, path, new, replaced.as_ref())?;
            }
        }
        let parents: BTreeSet<_> = changes.iter().map(|(path, _)| split(path).0).collect();
        for parent in parents {
            if let Some(parent) = self.directory(parent)? {
                fs::fsync(parent)?;
            }
        }

        self.record_pending()?;
        let versions = &mut self.manifest.versions;
        versions.retain(|other| other != version);
        versions.insert(0, version.to_owned());
        versions.truncate(REMEMBERED_VERSIONS);
        self.save()
    }

    /// Stores the intended changes, so that they are not mistaken for the service's after a crash.
    fn announce(&mut self, incoming: &Incoming, mount_points: &[&[u8]]) -> io::Result<()> {
        let changes = incoming.plan.changes.iter();
        self.manifest.pending = changes
            .filter(|path| !mount_points.contains(&bytes(path).as_slice()))
            .map(|path| (path.clone(), incoming.entries.get(path).cloned()))
            .collect();
        if self.manifest.pending.is_empty() {
            return Ok(());
        }
        self.save()
    }

    /// Records those pending changes that have happened.
    fn record_pending(&mut self) -> io::Result<()> {
        for (path, new) in std::mem::take(&mut self.manifest.pending) {
            let found = read(&self.files, &path, |size| {
                new.iter().any(|new| new.size == size)
            })?;
            match found {
                None => drop(self.manifest.files.remove(&path)),
                Some(found) if is_same(Some(&found), new.as_ref()) => {
                    self.manifest.files.insert(path, found);
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    fn save(&self) -> io::Result<()> {
        let home = reopen(&self.home.find(b"")?, OFlags::DIRECTORY)?;
        let (mut file, owner) = (create_unfinished(&home)?, fs::fstat(&home)?);
        file.write_all(&serde_json::to_vec(&self.manifest)?)?;
        // The service may expect to own everything in its directory.
        fchown(&file, Some(owner.st_uid), Some(owner.st_gid))?;
        file.sync_all()?;

        fs::renameat(&home, UNFINISHED, &home, MANIFEST)?;
        Ok(fs::fsync(home)?)
    }

    fn directory(&self, path: &str) -> io::Result<Option<OwnedFd>> {
        match find(&self.files, path)? {
            Some(found) if kind(&fs::fstat(&found)?) == FileType::Directory => {
                Ok(Some(reopen(&found, OFlags::DIRECTORY)?))
            }
            _ => Ok(None),
        }
    }

    /// Gives `path` its version from `staging` in one step. It is skipped if, since the plan was
    /// made, the service has removed its directory or added files to a directory of that name.
    fn install(
        &mut self,
        staging: &Root,
        path: &str,
        new: &Entry,
        replaced: Option<&Entry>,
    ) -> io::Result<()> {
        let (directory, name) = (split(path).0, bytes(split(path).1));
        let Some(parent) = self.directory(directory)? else {
            return Ok(());
        };
        let old = read(&self.files, path, |size| size == new.size)?;
        let mode = Mode::from_raw_mode(new.mode);

        if is_same(old.as_ref(), Some(new)) {
            let found = self.files.find(&bytes(path))?;
            if matches!(
                kind(&fs::fstat(&found)?),
                FileType::Directory | FileType::RegularFile
            ) {
                fs::fchmod(reopen(&found, OFlags::RDONLY)?, mode)?;
            }
            return Ok(());
        }
        if old.iter().chain([new]).any(Entry::is_directory) && !remove(&parent, &name)? {
            return Ok(());
        }
        if path == SINGLE_FILE && old.is_some() && self.set_aside(&parent, new, replaced)? {
            return Ok(());
        }

        // An entrypoint may have given the files to the service's user.
        let source = staging.find(&bytes(path))?;
        let mut owner = fs::fstat(&source)?;
        if owner.st_uid == 0 {
            owner = fs::fstat(find(&self.files, path)?.as_ref().unwrap_or(&parent))?;
        }
        let (user, group) = (
            Some(Uid::from_raw(owner.st_uid)),
            Some(Gid::from_raw(owner.st_gid)),
        );

        remove(&parent, UNFINISHED.as_bytes())?;
        let made = match new.format {
            Format::Link => {
                fs::symlinkat(
                    fs::readlinkat(&source, "", Vec::new())?,
                    &parent,
                    UNFINISHED,
                )?;
                None
            }
            Format::Directory => {
                fs::mkdirat(&parent, UNFINISHED, mode)?;
                let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                Some(File::from(fs::openat(
                    &parent,
                    UNFINISHED,
                    flags,
                    Mode::empty(),
                )?))
            }
            Format::Text | Format::Binary | Format::Sqlite => {
                let file = create_unfinished(&parent)?;
                let staged = File::from(reopen(&source, OFlags::RDONLY)?);
                shoal_fs::attributes::copy_with_holes(&staged, &file)?;
                // A replacement may be older than what a program has derived from the old file.
                if old.is_none() {
                    file.set_modified(staged.metadata()?.modified()?)?;
                }
                Some(file)
            }
        };
        fs::chownat(&parent, UNFINISHED, user, group, AtFlags::SYMLINK_NOFOLLOW)?;
        if let Some(made) = made {
            // No container can change the staging directory, so its paths are safe to use.
            let staged = std::fs::read_link(format!("/proc/self/fd/{}", source.as_raw_fd()))?;
            remove_inherited_acls(&made, &staged)?;
            fs::fchmod(&made, mode)?;
            for (name, value) in shoal_fs::attributes::read(&staged)? {
                fs::fsetxattr(&made, &name[..], &value, fs::XattrFlags::empty())?;
            }
            made.sync_all()?;
        }
        Ok(fs::renameat(&parent, UNFINISHED, &parent, name)?)
    }
}

/// A default ACL that the project has shipped must not open a file that has no ACL in the project.
/// One that the service has set still applies.
fn remove_inherited_acls(made: &File, staged: &Path) -> io::Result<()> {
    let of_parent = shoal_fs::attributes::names(staged.parent().unwrap_or(staged))?;
    if !of_parent
        .iter()
        .any(|name| name == b"system.posix_acl_default")
    {
        return Ok(());
    }
    for acl in super::pack::ACLS {
        match fs::fremovexattr(made, acl) {
            Ok(()) | Err(Errno::NODATA) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

fn create_unfinished(directory: &OwnedFd) -> io::Result<File> {
    remove(directory, UNFINISHED.as_bytes())?;
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(fs::openat(directory, UNFINISHED, flags, Mode::from_raw_mode(0o600))?.into())
}

/// Removes anything but a directory with files. Returns whether the name is free.
fn remove(directory: &OwnedFd, name: &[u8]) -> io::Result<bool> {
    let removed = match fs::unlinkat(directory, name, AtFlags::empty()) {
        Err(Errno::ISDIR) => fs::unlinkat(directory, name, AtFlags::REMOVEDIR),
        removed => removed,
    };
    match removed {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::NOTEMPTY | Errno::NOTDIR) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Opens `path`. A path that leads through a link or out of `root` counts as missing.
fn find(root: &Root, path: &str) -> io::Result<Option<OwnedFd>> {
    match root.find(&bytes(path)) {
        Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV | Errno::NAMETOOLONG) => {
            Ok(None)
        }
        found => Ok(Some(found?)),
    }
}

fn read_all(root: &Root) -> io::Result<Entries> {
    let mut entries = Entries::new();
    walk_all(root, b"", |path, _, _| {
        let path = key(path);
        if !["", MANIFEST, UNFINISHED, REPLACED].contains(&split(&path).1) {
            entries.extend(read(root, &path, |_| true)?.map(|entry| (path, entry)));
        }
        Ok(())
    })?;
    Ok(entries)
}

/// Describes `path`. A file is read only if `may_match` accepts its size.
fn read(root: &Root, path: &str, may_match: impl Fn(u64) -> bool) -> io::Result<Option<Entry>> {
    let Some(found) = find(root, path)? else {
        return Ok(None);
    };
    let metadata = File::from(found.try_clone()?).metadata()?;

    let (format, digest) = if metadata.is_dir() {
        (Format::Directory, String::new())
    } else if metadata.is_symlink() {
        (
            Format::Link,
            key(fs::readlinkat(&found, "", Vec::new())?.as_bytes()),
        )
    } else if metadata.is_file() && (metadata.len() == 0 || may_match(metadata.len())) {
        let file = File::from(reopen(&found, OFlags::RDONLY)?);
        let start = start_of(&file)?;
        let mut hasher = HashingWriter::new(io::sink());
        io::copy(
            &mut start.as_slice().chain(file.take(metadata.len())),
            &mut hasher,
        )?;

        let format = match &start {
            start if start.starts_with(b"SQLite format 3\0") => Format::Sqlite,
            start if start.contains(&0) => Format::Binary,
            _ => Format::Text,
        };
        (format, hasher.finish().1.hex().to_owned())
    } else if metadata.is_file() && !start_of(&reopen(&found, OFlags::RDONLY)?.into())?.contains(&0)
    {
        (Format::Text, String::new())
    } else {
        (Format::Binary, String::new())
    };

    Ok(Some(Entry {
        format,
        digest,
        size: metadata.len(),
        mode: metadata.mode() & 0o7777,
        modified: (metadata.mtime(), metadata.mtime_nsec()),
    }))
}

fn start_of(file: &File) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    file.take(SNIFFED_BYTES).read_to_end(&mut start)?;
    Ok(start)
}

/// Turns each byte into one character, because a name need not be UTF-8.
fn key(path: &[u8]) -> String {
    path.iter().copied().map(char::from).collect()
}

fn bytes(key: &str) -> Vec<u8> {
    key.chars().filter_map(|c| u8::try_from(c).ok()).collect()
}

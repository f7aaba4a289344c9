//! Extracts a tar archive into a container's file tree.
//!
//! Paths and links in the archive resolve as they would inside the container, and never lead outside. The container may change
//! the tree concurrently, so every operation uses a descriptor, or a single name in an open directory.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Seek, SeekFrom, Write},
    os::fd::OwnedFd,
};

use rustix::{
    fs::{self, AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags},
    io::Errno,
};
use shoal_fs::{
    attributes::{is_copied, write_sparse},
    remove_tree_at,
};
use shoal_image::archive::{Kind, Member, TarError, TarReader, plain};
use shoal_runtime::{IdMap, UnmappedId};

use super::{
    pack::{ACLS, is_portable},
    remap,
    root::{RealPath, Root, by_number, join, kind, reopen},
};
use crate::error::EngineError;

const COPY_BUFFER: usize = 128 << 10;
/// The maximum length of the zeros after a backup's end marker. `tar` fills its last record, which has 10 KiB by default.
const PADDING_LIMIT: u64 = 2 << 20;
/// The mode of parent directories that the archive omits, as in Docker.
const IMPLIED_MODE: Mode = Mode::from_raw_mode(0o755);

/// The options of `docker cp` and `volume import`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rules {
    /// Overrides the owner of all entries.
    pub(super) owner: Option<(u32, u32)>,
    /// Refuses to replace a directory with a non-directory, or the reverse.
    pub(super) keep_kinds: bool,
    /// Restores a backup: the entry `.` applies to the destination, and the archive must end with an end marker.
    pub(super) is_restore: bool,
}

/// Entries that were extracted before the error are kept.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnpackError {
    #[error("Error processing tar file")]
    Archive(#[from] TarError),
    #[error("the archive is incomplete: it has no end-of-archive marker")]
    Incomplete,
    #[error("the archive is damaged: it continues after its end-of-archive marker")]
    Damaged,
    #[error("Error processing tar file: {entry:?}")]
    Entry {
        entry: String,
        #[source]
        problem: Problem,
    },
}

/// The reason why an entry could not be extracted.
#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("is outside of the destination directory")]
    Outside,
    #[error("cannot overwrite directory with non-directory")]
    IsDirectory,
    #[error("cannot overwrite non-directory with directory")]
    IsNoDirectory,
    #[error("{0}")]
    Kernel(&'static str, #[source] Errno),
    #[error("set the extended attribute {0}")]
    Attribute(String, #[source] Errno),
    #[error("copy content")]
    Copy(#[source] io::Error),
    #[error("set owner")]
    Owner(#[from] UnmappedId),
}

impl UnpackError {
    /// Whether the archive caused the error, rather than the node.
    pub(super) fn is_of_archive(&self) -> bool {
        match self {
            Self::Archive(_) | Self::Incomplete | Self::Damaged => true,
            Self::Entry { problem, .. } => match problem {
                Problem::Outside
                | Problem::IsDirectory
                | Problem::IsNoDirectory
                | Problem::Owner(_) => true,
                Problem::Kernel(_, errno) | Problem::Attribute(_, errno) => {
                    matches!(
                        *errno,
                        Errno::LOOP | Errno::NAMETOOLONG | Errno::INVAL | Errno::NOENT
                    )
                }
                Problem::Copy(error) => error.kind() == io::ErrorKind::UnexpectedEof,
            },
        }
    }
}

impl From<UnpackError> for EngineError {
    fn from(error: UnpackError) -> Self {
        if error.is_of_archive() {
            Self::invalid(error)
        } else {
            Self::failed(error)
        }
    }
}

/// Unpacks into the directory `into`.
pub(super) fn unpack(
    root: &Root,
    into: RealPath,
    archive: impl Read,
    rules: Rules,
) -> Result<(), UnpackError> {
    unpack_edited(root, into, archive, rules, &mut |_| {})
}

/// Like [`unpack`]. `edit` can change each member before it is extracted.
pub(super) fn unpack_edited(
    root: &Root,
    into: RealPath,
    archive: impl Read,
    rules: Rules,
    edit: &mut dyn FnMut(&mut Member),
) -> Result<(), UnpackError> {
    let mut archive = plain(archive).map_err(TarError::Read)?;
    let mut tar = TarReader::new(&mut archive);
    let mut unpacker = Unpacker {
        root,
        into,
        rules,
        last: None,
        remap: None,
        directories: Vec::new(),
    };
    while let Some(mut member) = tar.next()? {
        edit(&mut member);
        let done = unpacker.member(&member, &mut tar);
        done.map_err(|problem| UnpackError::Entry {
            entry: String::from_utf8_lossy(&member.path).into_owned(),
            problem,
        })?;
    }
    unpacker.set_times_of_directories();
    if !rules.is_restore {
        return Ok(tar.drain()?);
    }
    if !tar.has_end_marker() {
        return Err(UnpackError::Incomplete);
    }
    // A header that was overwritten with zeros looks like the end marker, and would hide the files after it.
    let mut rest = Vec::new();
    let read = archive.take(PADDING_LIMIT + 1).read_to_end(&mut rest);
    if read.map_err(TarError::Read)? as u64 > PADDING_LIMIT || rest.iter().any(|byte| *byte != 0) {
        return Err(UnpackError::Damaged);
    }
    Ok(())
}

struct Unpacker<'a> {
    root: &'a Root,
    into: RealPath,
    rules: Rules,
    /// Caches the last parent directory by its path in the archive, because siblings are usually adjacent.
    last: Option<(RealPath, RealPath, OwnedFd)>,
    /// The mapping of the current entry's owner; see [`Root::remap_at`].
    remap: Option<&'a IdMap>,
    /// Directory times are set last, because creating a file changes them.
    directories: Vec<(RealPath, Timestamps)>,
}

impl Unpacker<'_> {
    fn member(&mut self, member: &Member, tar: &mut TarReader<impl Read>) -> Result<(), Problem> {
        let names = names(&member.path)?;
        let Some((name, parents)) = names.split_last() else {
            // Only a restore changes the destination directory itself.
            if self.rules.is_restore && member.kind == Kind::Directory {
                let found = self.root.find(&self.into);
                self.finish(&found.map_err(failed("open directory"))?, member)?;
                self.directories.push((self.into.clone(), times(member)));
            }
            return Ok(());
        };
        let (real, parent) = self.directory(parents)?;
        let path = join(&real, name);
        self.remap = self.root.remap_at(&path);
        // An owner that has no host ID fails before the entry is created.
        let (uid, gid) = self.owner(member)?;
        let there = match self.root.find(&path) {
            Ok(found) => Some(fs::fstat(&found).map_err(failed("inspect"))?),
            Err(Errno::NOENT) => None,
            Err(errno) => return Err(Problem::Kernel("inspect", errno)),
        };
        let is_directory = member.kind == Kind::Directory;
        let was_directory = there.map(|stat| kind(&stat) == FileType::Directory);
        match was_directory {
            Some(true) if !is_directory && self.rules.keep_kinds => {
                return Err(Problem::IsDirectory);
            }
            Some(false) if is_directory && self.rules.keep_kinds => {
                return Err(Problem::IsNoDirectory);
            }
            _ => {}
        }
        let source = match member.kind {
            Kind::HardLink => Some(self.link_source(member)?),
            _ => None,
        };
        if let (Some((_, _, source)), Some(there)) = (&source, &there)
            && (source.st_dev, source.st_ino) == (there.st_dev, there.st_ino)
        {
            return Ok(());
        }
        if was_directory.is_some_and(|was| !(was && is_directory)) {
            if self.root.is_mount(&path) {
                return Err(Problem::Kernel("replace a mount point", Errno::BUSY));
            }
            self.last = None;
            remove_tree_at(&parent, *name).map_err(failed("replace"))?;
        }
        match member.kind {
            Kind::Directory => {
                if was_directory != Some(true) {
                    fs::mkdirat(&parent, &name[..], Mode::RWXU)
                        .map_err(failed("create directory"))?;
                }
                let found = self.root.find(&path).map_err(failed("open directory"))?;
                self.finish(&found, member)?;
                self.directories.push((path, times(member)));
                Ok(())
            }
            Kind::File => {
                let file = write_file(&parent, name, member, tar)?;
                self.finish(&file, member)
            }
            Kind::HardLink => {
                let (directory, source, _) = source.expect("found above");
                fs::linkat(&directory, source, &parent, *name, AtFlags::empty())
                    .map_err(failed("create hard link"))
            }
            Kind::Symlink => {
                fs::symlinkat(&member.link[..], &parent, &name[..])
                    .map_err(failed("create symbolic link"))?;
                let (flags, name) = (AtFlags::SYMLINK_NOFOLLOW, &name[..]);
                fs::chownat(&parent, name, Some(uid), Some(gid), flags)
                    .map_err(failed("set owner"))?;
                if self.rules.is_restore && !member.xattrs.is_empty() {
                    let found = self
                        .root
                        .find(&path)
                        .map_err(failed("open symbolic link"))?;
                    self.set_attributes(&by_number(&found), member)?;
                }
                fs::utimensat(&parent, name, &times(member), flags).map_err(failed("set time"))
            }
            // As in image layers, devices are skipped where they cannot be created.
            Kind::Char | Kind::Block
                if !self.rules.is_restore && shoal_runtime::is_in_user_namespace() =>
            {
                Ok(())
            }
            Kind::Char | Kind::Block | Kind::Fifo => {
                let (kind, device) = match member.kind {
                    Kind::Char => (FileType::CharacterDevice, member.device),
                    Kind::Block => (FileType::BlockDevice, member.device),
                    _ => (FileType::Fifo, (0, 0)),
                };
                let device = fs::makedev(device.0, device.1);
                fs::mknodat(&parent, &name[..], kind, Mode::RUSR | Mode::WUSR, device)
                    .map_err(failed("create device or pipe"))?;
                let found = self
                    .root
                    .find(&path)
                    .map_err(failed("open device or pipe"))?;
                self.finish(&found, member)
            }
        }
    }

    /// Opens a directory below the destination. Follows symbolic links and creates missing directories.
    fn directory(&mut self, names: &[&[u8]]) -> Result<(RealPath, OwnedFd), Problem> {
        let wanted = names.join(&b'/');
        if let Some((known, real, found)) = &self.last
            && *known == wanted
            && let Ok(found) = found.try_clone()
        {
            return Ok((real.clone(), found));
        }
        let mut real = self.into.clone();
        for name in names {
            let next = join(&real, name);
            real = match self.root.resolve(&next) {
                Ok(found) => found,
                Err(Errno::NOENT) => {
                    self.make_directory(&real, name)?;
                    next
                }
                Err(errno) => return Err(Problem::Kernel("open directory", errno)),
            };
        }
        let found = self.root.find(&real).map_err(failed("open directory"))?;
        if let Ok(copy) = found.try_clone() {
            self.last = Some((wanted, real.clone(), copy));
        }
        Ok((real, found))
    }

    fn make_directory(&self, parent: &[u8], name: &[u8]) -> Result<(), Problem> {
        let what = "create directory";
        let found = self.root.find(parent).map_err(failed(what))?;
        fs::mkdirat(&found, name, IMPLIED_MODE).map_err(failed(what))?;
        let made = self.root.find(&join(parent, name)).map_err(failed(what))?;
        // Overrides the umask.
        let opened = reopen(&made, OFlags::RDONLY | OFlags::DIRECTORY).map_err(failed(what))?;
        fs::fchmod(opened, IMPLIED_MODE).map_err(failed(what))
    }

    /// Returns the directory and name of a hard link's target. Does not follow a symbolic link there.
    fn link_source(&mut self, member: &Member) -> Result<(OwnedFd, Vec<u8>, fs::Stat), Problem> {
        let what = "find the target of the hard link";
        let names = names(&member.link)?;
        let (name, parents) = names.split_last().ok_or(Problem::Outside)?;
        let directory = join(&self.into, &parents.join(&b'/'));
        let directory = self.root.resolve(&directory).map_err(failed(what))?;
        let directory = self.root.find(&directory).map_err(failed(what))?;
        let stat = fs::statat(&directory, *name, AtFlags::SYMLINK_NOFOLLOW);
        Ok((directory, name.to_vec(), stat.map_err(failed(what))?))
    }

    fn owner(&self, member: &Member) -> Result<(Uid, Gid), Problem> {
        let owner = self.rules.owner.unwrap_or((member.uid, member.gid));
        let (mut uid, mut gid) = shoal_runtime::mapped_owner(owner);
        if let Some(ids) = self.remap {
            (uid, gid) = (ids.users.host_id(uid)?, ids.groups.host_id(gid)?);
        }
        Ok((Uid::from_raw(uid), Gid::from_raw(gid)))
    }

    /// Sets the metadata of a file or directory. The owner comes first, because changing it clears setuid bits and capabilities.
    fn finish(&self, found: &OwnedFd, member: &Member) -> Result<(), Problem> {
        let path = by_number(found);
        let path = path.as_str();
        let (uid, gid) = self.owner(member)?;
        fs::chownat(CWD, path, Some(uid), Some(gid), AtFlags::empty())
            .map_err(failed("set owner"))?;
        if self.rules.is_restore {
            restore_acls(path, member)?;
        }
        fs::chmod(path, Mode::from_raw_mode(member.mode)).map_err(failed("set mode"))?;
        self.set_attributes(path, member)?;
        fs::utimensat(CWD, path, &times(member), AtFlags::empty()).map_err(failed("set time"))
    }

    /// Sets the extended attributes other than ACLs.
    fn set_attributes(&self, path: &str, member: &Member) -> Result<(), Problem> {
        for (name, value) in &member.xattrs {
            let text = String::from_utf8_lossy(name);
            let is_kept = if self.rules.is_restore {
                is_copied(name) && !ACLS.contains(&&*text)
            } else {
                is_portable(&text)
            };
            if !is_kept {
                continue;
            }
            let mut value = value.clone();
            if let Some(ids) = self.remap {
                remap::attribute_to_host(name, &mut value, ids);
            }
            match fs::setxattr(path, &name[..], &value, XattrFlags::empty()) {
                Ok(()) => {}
                // Ignored as in Docker: not all file systems and file types support extended attributes.
                Err(Errno::NOTSUP | Errno::PERM) if !self.rules.is_restore => {}
                Err(errno) => return Err(Problem::Attribute(text.into_owned(), errno)),
            }
        }
        Ok(())
    }

    /// Skips directories that were replaced in the meantime.
    fn set_times_of_directories(&self) {
        for (path, times) in self.directories.iter().rev() {
            if let Ok(found) = self.root.find(path) {
                let path = by_number(&found);
                let _ = fs::utimensat(CWD, path.as_str(), times, AtFlags::empty());
            }
        }
    }
}

/// Sets the entry's ACLs, and removes those that it has inherited from its directory.
fn restore_acls(path: &str, member: &Member) -> Result<(), Problem> {
    for acl in ACLS {
        let stored = member
            .xattrs
            .iter()
            .find(|(name, _)| name[..] == *acl.as_bytes());
        let result = match stored {
            Some((_, value)) => fs::setxattr(path, acl, value, XattrFlags::empty()),
            None => match fs::removexattr(path, acl) {
                Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
                removed => removed,
            },
        };
        result.map_err(failed("set ACL"))?;
    }
    Ok(())
}

fn write_file(
    parent: &OwnedFd,
    name: &[u8],
    member: &Member,
    tar: &mut TarReader<impl Read>,
) -> Result<OwnedFd, Problem> {
    let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR);
    let file = File::from(file.map_err(failed("create file"))?);
    let mut out = BufWriter::with_capacity(COPY_BUFFER, &file);
    let mut copy = || {
        for extent in member.extents.iter().flatten() {
            out.seek(SeekFrom::Start(extent.offset))?;
            io::copy(&mut tar.by_ref().take(extent.length), &mut out)?;
        }
        if member.extents.is_none() && member.has_holes {
            let mut block = Vec::with_capacity(COPY_BUFFER);
            for offset in (0..member.size).step_by(COPY_BUFFER) {
                block.clear();
                let length = (member.size - offset).min(COPY_BUFFER as u64);
                tar.by_ref().take(length).read_to_end(&mut block)?;
                write_sparse(&file, offset, &block)?;
            }
        } else if member.extents.is_none() {
            io::copy(&mut tar.by_ref().take(member.size), &mut out)?;
        }
        out.flush()?;
        file.set_len(member.size)
    };
    copy().map_err(Problem::Copy)?;
    drop(out);
    Ok(file.into())
}

/// Splits a path from an archive into components, resolving `.` and `..` lexically.
fn names(path: &[u8]) -> Result<Vec<&[u8]>, Problem> {
    let mut names = Vec::new();
    for name in path.split(|byte| *byte == b'/') {
        match name {
            b"" | b"." => {}
            b".." => {
                names.pop().ok_or(Problem::Outside)?;
            }
            name => names.push(name),
        }
    }
    Ok(names)
}

fn times(member: &Member) -> Timestamps {
    let time = Timespec {
        tv_sec: member.mtime.0,
        tv_nsec: member.mtime.1.into(),
    };
    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

fn failed(what: &'static str) -> impl FnOnce(Errno) -> Problem {
    move |errno| Problem::Kernel(what, errno)
}

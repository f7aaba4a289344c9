//! Turns a layer archive into a directory that overlay can stack.
//!
//! One thread decompresses and hashes while the caller's thread writes files, and a few buffers
//! circulate between them. Invariants: nothing is created outside the target directory ([`root`]),
//! memory and disk use are bounded ([`UnpackLimits`]), and unpacking succeeds only if the whole
//! archive was read and matches the expected diff id. The caller owns the target and deletes it on
//! failure.
//!
//! Whiteouts are converted to overlay's format: `.wh.name` becomes a character device 0/0, and
//! `.wh..wh..opq` becomes the attribute `trusted.overlay.opaque=y` on its directory. Device nodes
//! are created as the archive specifies, because a container's device cgroup, not the layer,
//! controls access to them.

mod decode;
mod encode;
mod error;
mod header;
mod member;
pub(crate) mod names;
mod root;
mod tar_reader;
mod xattrs;

use std::{
    fs::File,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    os::fd::OwnedFd,
    path::Path,
};

use rustix::fs::{self as rfs, AtFlags, FileType, Mode, OFlags};

pub(crate) use self::root::DIRECTORY;
use self::{
    decode::{ChunkReader, Decoded, decode},
    error::{EntryProblem, LayerProblem, NAMES_MAX},
    root::{EntryPath, LayerRoot, finish, finish_special, set_opaque, set_xattr},
};
use crate::digest::Digest;
pub(crate) use decode::Compression;
pub(crate) use encode::{compress_gzip, compress_zstd};
pub use error::{TarError, UnpackError};
pub(crate) use header::begins_an_archive;
pub use member::{Extent, Kind, Member};
pub(crate) use root::{hides_all, is_opaque, read_xattrs};
pub use tar_reader::TarReader;

const WHITEOUT: &[u8] = b".wh.";
const WHITEOUT_META: &[u8] = b".wh..wh.";
const WHITEOUT_OPAQUE: &[u8] = b".wh..wh..opq";
/// Bytes copied at a time from the archive to a file.
const COPY_BUFFER: usize = 128 * 1024;
/// The disk starts on a large file after this many bytes, so that the final flush has less to wait for.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// Bytes between two checks of the free space while unpacking.
const SPACE_CHECK_BYTES: u64 = 64 * 1024 * 1024;

/// Resource limits for unpacking one layer.
#[derive(Debug, Clone)]
pub struct UnpackLimits {
    /// The maximum number of archive members. The largest public layers have about 500,000.
    pub entries: u64,
    /// The maximum size in bytes of the decompressed archive, and of its files including holes.
    pub bytes: u64,
    /// Bytes of the filesystem that unpacking leaves free.
    pub keep_free: u64,
}

impl Default for UnpackLimits {
    fn default() -> Self {
        Self {
            entries: 2_000_000,
            bytes: 64 << 30,
            keep_free: 128 << 20,
        }
    }
}

/// An unpacked layer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unpacked {
    pub(crate) diff_id: Digest,
    /// Docker's layer size: the bytes of all regular files, including holes and counting hard links
    /// once.
    pub(crate) size: u64,
    /// Whether the layer hides all lower layers.
    pub(crate) opaque: bool,
    /// Parent directories that have no entry of their own in the archive.
    pub(crate) implied: Vec<String>,
}

/// An archive to unpack, and its limits.
pub(crate) struct Job<'a> {
    /// The layer's name in error messages.
    pub(crate) layer: &'a str,
    /// The archive, compressed or not, from its current position.
    pub(crate) archive: File,
    /// An empty directory that the caller deletes if this fails.
    pub(crate) target: &'a Path,
    pub(crate) expected: Option<&'a Digest>,
    pub(crate) limits: &'a UnpackLimits,
    /// Receives the number of bytes read so far from the stored archive.
    pub(crate) progress: &'a (dyn Fn(u64) + Sync),
}

/// Unpacks and verifies; returns once the whole archive was read.
pub(crate) fn unpack(job: &Job<'_>) -> Result<Unpacked, UnpackError> {
    decode_and_write(job).map_err(|source| UnpackError {
        layer: job.layer.to_owned(),
        source,
    })
}

fn decode_and_write(job: &Job<'_>) -> Result<Unpacked, LayerProblem> {
    let mut archive = job
        .archive
        .try_clone()
        .map_err(|error| LayerProblem::Io("open archive", error))?;
    let compression = Compression::sniff(&mut archive)
        .map_err(|error| LayerProblem::Io("read archive", error))?;
    let (chunks, feed) = decode::channel();
    std::thread::scope(|scope| {
        let decoder = std::thread::Builder::new()
            .name("layer-decode".to_owned())
            .spawn_scoped(scope, move || {
                decode(archive, compression, job.limits.bytes, &feed, job.progress)
            })
            .map_err(|error| LayerProblem::Io("start decoder", error))?;
        // On failure the reader is dropped here, which ends the decoder too.
        let written = Writer::new(job).and_then(|writer| writer.run(chunks));
        let outcome = decoder.join().expect("the decoder does not panic");
        match outcome {
            // The writer saw only a truncated stream, so the decoder's error takes precedence.
            Ok(Decoded::TooLarge) => Err(LayerProblem::TooLarge(job.limits.bytes)),
            Err(error) => Err(LayerProblem::Io("decompress the archive", error)),
            Ok(Decoded::Abandoned) => Err(written.expect_err("the unpacker stopped reading")),
            Ok(Decoded::Whole(actual)) => {
                let written = written?;
                match job.expected {
                    Some(expected) if *expected != actual => Err(LayerProblem::WrongContent {
                        expected: expected.clone(),
                        actual,
                    }),
                    _ => Ok(Unpacked {
                        diff_id: actual,
                        ..written
                    }),
                }
            }
        }
    })
}

/// Metadata that is set last, because creating files changes a directory's time, and they would
/// inherit its default ACL.
struct Directory {
    path: Box<[u8]>,
    mtime: (i64, u32),
    default_acl: Option<Vec<u8>>,
}

struct Writer<'a> {
    job: &'a Job<'a>,
    root: LayerRoot,
    /// Directories in archive order, with the metadata that is set after their contents are
    /// written.
    directories: Vec<Directory>,
    /// The total length of the directory names, in bytes.
    names: usize,
    buffer: Vec<u8>,
    size: u64,
    written: u64,
    next_space_check: u64,
}

impl<'a> Writer<'a> {
    fn new(job: &'a Job<'a>) -> Result<Self, LayerProblem> {
        let root = LayerRoot::open(job.target)
            .map_err(|errno| LayerProblem::Io("open target", errno.into()))?;
        Ok(Self {
            job,
            root,
            directories: Vec::new(),
            names: 0,
            buffer: vec![0; COPY_BUFFER],
            size: 0,
            written: 0,
            next_space_check: 0,
        })
    }

    /// Unpacks all members. The digest is left to the decoder.
    fn run(mut self, chunks: ChunkReader) -> Result<Unpacked, LayerProblem> {
        let mut tar = TarReader::new(chunks);
        let mut entries = 0;
        while let Some(member) = tar.next()? {
            entries += 1;
            if entries > self.job.limits.entries {
                return Err(LayerProblem::TooManyEntries(self.job.limits.entries));
            }
            let path = String::from_utf8_lossy(&member.path).into_owned();
            self.entry(member, &mut tar)
                .map_err(|problem| LayerProblem::Entry(path, problem))?;
        }
        self.finish_directories();
        tar.drain()?;
        let implied = self.root.implied.iter().map(|path| names::to_text(path));
        Ok(Unpacked {
            diff_id: Digest::of(b""),
            size: self.size,
            opaque: self.root.is_opaque(),
            implied: implied.collect(),
        })
    }

    fn entry(
        &mut self,
        member: Member,
        tar: &mut TarReader<ChunkReader>,
    ) -> Result<(), EntryProblem> {
        let path = EntryPath::parse(&member.path)?;
        let Some((parents, name)) = path.split() else {
            if member.kind == Kind::Directory {
                self.root.finish_root(&member)?;
                self.remember(&path, member)?;
            }
            return Ok(());
        };
        if name.starts_with(WHITEOUT) {
            return self.whiteout(parents, name);
        }
        let parent = self.root.directory(parents)?;
        if member.kind == Kind::Directory {
            self.root.make_directory(&parent, name, &member)?;
            return self.remember(&path, member);
        }
        let source = match member.kind {
            Kind::HardLink => Some(self.link_source(&member)?),
            _ => None,
        };
        if let Some((directory, source)) = &source
            && same_file(directory, source, &parent, name)
        {
            return Ok(());
        }
        self.root.displace(&parent, name)?;
        match (member.kind, source) {
            (Kind::File, _) => self.file(&parent, name, &member, tar),
            (Kind::HardLink, Some((directory, source))) => rfs::linkat(
                &directory,
                source.as_slice(),
                &parent,
                name,
                AtFlags::empty(),
            )
            .map_err(|errno| EntryProblem::LinkTarget {
                target: String::from_utf8_lossy(&member.link).into_owned(),
                source: Some(errno),
            }),
            (Kind::Symlink, _) => {
                if member.link.is_empty() || member.link.len() > 4095 || member.link.contains(&0) {
                    return Err(EntryProblem::SymlinkTarget);
                }
                rfs::symlinkat(member.link.as_slice(), &parent, name)
                    .map_err(|errno| EntryProblem::Kernel("create symbolic link", errno))?;
                finish_special(&parent, name, &member, true)
            }
            // A user namespace cannot create devices. As in Docker, the image runs without them.
            (Kind::Char | Kind::Block, _)
                if member.device != (0, 0) && shoal_process::is_in_user_namespace() =>
            {
                Ok(())
            }
            (Kind::Char, _) => node(&parent, name, &member, FileType::CharacterDevice),
            (Kind::Block, _) => node(&parent, name, &member, FileType::BlockDevice),
            (Kind::Fifo, _) => node(&parent, name, &member, FileType::Fifo),
            (Kind::Directory | Kind::HardLink, _) => unreachable!("handled above"),
        }
    }

    fn remember(&mut self, path: &EntryPath, member: Member) -> Result<(), EntryProblem> {
        let path = path.joined();
        self.root.implied.remove(&path);
        self.names += path.len();
        if self.names > NAMES_MAX {
            return Err(EntryProblem::TooManyNames);
        }
        let default_acl = member.xattrs.into_iter();
        self.directories.push(Directory {
            path: path.into(),
            mtime: member.mtime,
            default_acl: default_acl
                .filter(|(name, _)| name == xattrs::DEFAULT)
                .map(|(_, list)| list)
                .next(),
        });
        Ok(())
    }

    fn whiteout(&mut self, parents: &[Vec<u8>], name: &[u8]) -> Result<(), EntryProblem> {
        if name == WHITEOUT_OPAQUE {
            return set_opaque(&self.root.directory(parents)?);
        }
        if name.starts_with(WHITEOUT_META) {
            // Metadata of aufs (`.wh..wh.plnk`, `.wh..wh.orph`), which overlay does not use.
            return Ok(());
        }
        let hidden = &name[WHITEOUT.len()..];
        if matches!(hidden, b"" | b"." | b"..") {
            return Err(EntryProblem::Whiteout);
        }
        let parent = self.root.directory(parents)?;
        LayerRoot::whiteout(&parent, hidden)
    }

    /// Returns the parent directory and name of a hard link's target. The target itself is not
    /// followed.
    fn link_source(&self, member: &Member) -> Result<(OwnedFd, Vec<u8>), EntryProblem> {
        let missing = |source| EntryProblem::LinkTarget {
            target: String::from_utf8_lossy(&member.link).into_owned(),
            source,
        };
        let target = EntryPath::parse(&member.link)?;
        let (parents, name) = target.split().ok_or_else(|| missing(None))?;
        let directory = self
            .root
            .existing_directory(parents)
            .map_err(|errno| missing(Some(errno)))?;
        rfs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW)
            .map_err(|errno| missing(Some(errno)))?;
        Ok((directory, name.to_vec()))
    }

    fn file(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        member: &Member,
        tar: &mut TarReader<ChunkReader>,
    ) -> Result<(), EntryProblem> {
        self.size = self.size.saturating_add(member.size);
        if self.size > self.job.limits.bytes {
            return Err(EntryProblem::TooLarge {
                limit: self.job.limits.bytes,
            });
        }
        let flags =
            OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let fd = rfs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)
            .map_err(|errno| EntryProblem::Kernel("create file", errno))?;
        let mut file = File::from(fd);
        match &member.extents {
            None => self.copy(tar, &mut file, member.size)?,
            Some(extents) => {
                for extent in extents {
                    file.seek(SeekFrom::Start(extent.offset))
                        .map_err(|error| EntryProblem::Io("write file", error))?;
                    self.copy(tar, &mut file, extent.length)?;
                }
                file.set_len(member.size)
                    .map_err(|error| EntryProblem::Io("write file", error))?;
            }
        }
        finish(&OwnedFd::from(file), member)
    }

    fn copy(
        &mut self,
        tar: &mut TarReader<ChunkReader>,
        file: &mut File,
        length: u64,
    ) -> Result<(), EntryProblem> {
        let mut left = length;
        while left > 0 {
            let want = usize::try_from(left)
                .unwrap_or(COPY_BUFFER)
                .min(COPY_BUFFER);
            let n = tar
                .read(&mut self.buffer[..want])
                .map_err(|error| EntryProblem::Io("read archive", error))?;
            self.written += n as u64;
            if self.written >= self.next_space_check {
                self.check_space(file)?;
            }
            file.write_all(&self.buffer[..n])
                .map_err(|error| EntryProblem::Io("write file", error))?;
            left -= n as u64;
            if (length - left) % WRITEBACK_BYTES < n as u64 && length - left >= WRITEBACK_BYTES {
                shoal_fs::start_writeback(file);
            }
        }
        Ok(())
    }

    fn check_space(&mut self, file: &File) -> Result<(), EntryProblem> {
        let stat = rfs::fstatvfs(file)
            .map_err(|errno| EntryProblem::Kernel("check the free space", errno))?;
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        let keep_free = self.job.limits.keep_free;
        if free < keep_free {
            return Err(EntryProblem::NoSpace { keep_free });
        }
        self.next_space_check = self.written + SPACE_CHECK_BYTES.min(free - keep_free).max(1 << 20);
        Ok(())
    }

    /// Sets the deferred directory metadata. Skips a directory that a later entry replaced.
    fn finish_directories(&self) {
        for directory in self.directories.iter().rev() {
            let Ok(open) = self.root.own_directory(&directory.path) else {
                continue;
            };
            if let Some(list) = &directory.default_acl {
                let _ = set_xattr(xattrs::DEFAULT, || {
                    rfs::fsetxattr(&open, xattrs::DEFAULT, list, rfs::XattrFlags::empty())
                });
            }
            let _ = rfs::futimens(&open, &root::timestamps(directory.mtime));
        }
    }
}

fn node(
    parent: &OwnedFd,
    name: &[u8],
    member: &Member,
    kind: FileType,
) -> Result<(), EntryProblem> {
    let device = match kind {
        FileType::Fifo => 0,
        _ => rfs::makedev(member.device.0, member.device.1),
    };
    rfs::mknodat(parent, name, kind, Mode::RUSR | Mode::WUSR, device)
        .map_err(|errno| EntryProblem::Kernel("create device or pipe", errno))?;
    finish_special(parent, name, member, false)
}

/// True when both names are already one file, as in archives that list a link to itself.
fn same_file(a: &OwnedFd, a_name: &[u8], b: &OwnedFd, b_name: &[u8]) -> bool {
    let stat = |fd, name| rfs::statat(fd, name, AtFlags::SYMLINK_NOFOLLOW);
    match (stat(a, a_name), stat(b, b_name)) {
        (Ok(a), Ok(b)) => (a.st_dev, a.st_ino) == (b.st_dev, b.st_ino),
        _ => false,
    }
}

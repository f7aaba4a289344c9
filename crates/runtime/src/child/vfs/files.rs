//! Copies single files into a private tree. A running container may change the source meanwhile.

use std::collections::HashMap;
use std::ffi::{CStr, OsStr};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, SeekFrom, Stat};
use rustix::io::Errno;

use crate::child::copy;

/// The deepest nesting of directories. It bounds the stack and the open descriptors of a recursive walk.
const MAX_DEPTH: usize = 256;

/// An entry of a directory. Opening it has no side effects, even on a device.
pub(super) struct Entry<'a> {
    pub(super) name: &'a CStr,
    /// Its path, relative to the root of the tree.
    pub(super) path: PathBuf,
    pub(super) stat: Stat,
    found: OwnedFd,
}

impl<'a> Entry<'a> {
    /// Opens `name` in `directory`, whose relative path is `parent`.
    pub(super) fn open(directory: &OwnedFd, parent: &Path, name: &'a CStr) -> io::Result<Self> {
        if parent.components().count() > MAX_DEPTH {
            let message =
                format!("the vfs storage driver supports at most {MAX_DEPTH} nested directories");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let found = fs::openat(directory, name, flags, Mode::empty())?;
        Ok(Self {
            name,
            path: parent.join(OsStr::from_bytes(name.to_bytes())),
            stat: fs::fstat(&found)?,
            found,
        })
    }

    pub(super) fn kind(&self) -> FileType {
        FileType::from_raw_mode(self.stat.st_mode)
    }

    /// Opens a regular file or a directory for reading.
    pub(super) fn reopen(&self) -> io::Result<File> {
        File::open(format!("/proc/self/fd/{}", self.found.as_raw_fd()))
    }
}

/// Copies files other than directories into the tree `root`, and preserves the hard links between them.
pub(super) struct Copier<'a> {
    pub(super) root: &'a OwnedFd,
    /// If unset, regular files get their length but no data.
    with_data: bool,
    /// The path of the first copy of each hard-linked file, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(root: &'a OwnedFd, with_data: bool) -> Self {
        Self {
            root,
            with_data,
            linked: HashMap::new(),
        }
    }

    /// Copies an entry into the directory `to`, which has no entry of that name.
    pub(super) fn copy(&mut self, entry: &Entry<'_>, to: &OwnedFd) -> io::Result<()> {
        let (name, stat) = (entry.name, &entry.stat);
        if stat.st_nlink > 1 {
            let file = (stat.st_dev, stat.st_ino);
            if let Some(first) = self.linked.get(&file) {
                return Ok(fs::linkat(self.root, first, to, name, AtFlags::empty())?);
            }
            self.linked.insert(file, entry.path.clone());
        }
        match entry.kind() {
            FileType::RegularFile => {
                let (source, target) = (entry.reopen()?, create(to, name)?);
                let length = stat.st_size.cast_unsigned();
                if self.with_data {
                    copy_data(&source, &target, length)?;
                }
                target.set_len(length)?;
                copy::keep(&source, &target)
            }
            FileType::Symlink => {
                let target = fs::readlinkat(&entry.found, c"", Vec::new())?;
                fs::symlinkat(target.as_c_str(), to, name)?;
                copy::keep_unopened(to, name, stat)
            }
            kind => {
                fs::mknodat(to, name, kind, Mode::empty(), stat.st_rdev)?;
                copy::keep_unopened(to, name, stat)?;
                let mode = Mode::from_raw_mode(stat.st_mode);
                Ok(fs::chmodat(to, name, mode, AtFlags::empty())?)
            }
        }
    }
}

/// Copies the data of a file, and skips its holes.
fn copy_data(source: &File, mut target: &File, length: u64) -> io::Result<()> {
    let mut end = 0;
    while end < length {
        let start = match fs::seek(source, SeekFrom::Data(end)) {
            // The rest of the file is a hole.
            Err(Errno::NXIO) => break,
            start => start?,
        };
        end = fs::seek(source, SeekFrom::Hole(start))?;
        for file in [source, target] {
            fs::seek(file, SeekFrom::Start(start))?;
        }
        // This uses copy_file_range(2), which creates a reflink on XFS and btrfs.
        io::copy(&mut Read::take(source, end - start), &mut target)?;
    }
    Ok(())
}

/// Creates an empty regular file.
pub(super) fn create(directory: &OwnedFd, name: &CStr) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(fs::openat(directory, name, flags, Mode::RUSR | Mode::WUSR)?.into())
}

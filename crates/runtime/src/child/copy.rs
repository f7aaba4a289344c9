//! Copies a directory tree of an image, with all file metadata.
//!
//! Devices are not copied, because a volume is a host directory in which the host's users could
//! open them.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::buffer::spare_capacity;
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use super::populate;

/// The prefixes of overlayfs's internal extended attributes, which are not copied.
const OVERLAYS: [&[u8]; 2] = [b"trusted.overlay.", b"user.overlay."];

/// The maximum size of an extended attribute, and of a file's list of attribute names.
const LONGEST: usize = 1 << 16;

/// The maximum nesting of directories. The copy is recursive, and needs three descriptors per level.
const MAX_DEPTH: usize = 256;

struct TreeCopy<'a> {
    root: BorrowedFd<'a>,
    /// The path of the first copy of each hard-linked file, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

/// Copies the contents of the directory `from`, and its attributes, into the root of a mount.
pub(super) fn tree(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<()> {
    let (from, to) = (directory(from, c".")?, directory(to, c".")?);
    let mut copy = TreeCopy {
        root: to.as_fd(),
        linked: HashMap::new(),
    };
    copy.directory(&from, &to, Path::new(""))
}

pub(super) fn directory(parent: BorrowedFd<'_>, name: &std::ffi::CStr) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(parent, name, flags, Mode::empty())?)
}

impl TreeCopy<'_> {
    fn directory(&mut self, from: &OwnedFd, to: &OwnedFd, path: &Path) -> io::Result<()> {
        if path.components().count() > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "the image has more than {MAX_DEPTH} nested directories there; mount the volume with nocopy"
            )));
        }

        for name in populate::names(from.as_fd())? {
            let path = path.join(OsStr::from_bytes(name.to_bytes()));
            self.entry(from, to, &name, path)?;
        }
        // Last, because creating entries changes the directory's times.
        keep(from, to)
    }

    fn entry(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        name: &std::ffi::CStr,
        path: PathBuf,
    ) -> io::Result<()> {
        let stat = rustix::fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::Directory {
            rustix::fs::mkdirat(to, name, Mode::from_raw_mode(0o700))?;
            let (from, to) = (directory(from.as_fd(), name)?, directory(to.as_fd(), name)?);
            return self.directory(&from, &to, &path);
        }
        if stat.st_nlink > 1 {
            let file = (stat.st_dev, stat.st_ino);
            if let Some(first) = self.linked.get(&file) {
                return self.link(first, to, name);
            }
            self.linked.insert(file, path);
        }
        match kind {
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(from, name, Vec::new())?;
                rustix::fs::symlinkat(target.as_c_str(), to, name)?;
                keep_unopened(to, name, &stat)
            }
            FileType::Fifo | FileType::Socket => {
                // The node could be replaced before a chmod, so it is created with its final mode.
                let umask = rustix::process::umask(Mode::empty());
                let made =
                    rustix::fs::mknodat(to, name, kind, Mode::from_raw_mode(stat.st_mode), 0);
                rustix::process::umask(umask);
                made?;
                keep_unopened(to, name, &stat)
            }
            FileType::RegularFile => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let source = File::from(rustix::fs::openat(from, name, flags, Mode::empty())?);
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let mode = Mode::RUSR | Mode::WUSR;
                let target = File::from(rustix::fs::openat(to, name, flags, mode)?);
                io::copy(&mut &source, &mut &target)?;
                keep(&source, &target)
            }
            _ => Ok(()),
        }
    }

    /// Creates a hard link to the copy at `first`. Symbolic links are not followed, because others may already use the
    /// mount.
    fn link(&self, first: &Path, to: &OwnedFd, name: &std::ffi::CStr) -> io::Result<()> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let first = rustix::fs::openat2(self.root, first, flags, Mode::empty(), resolve)?;
        Ok(rustix::fs::linkat(
            &first,
            c"",
            to,
            name,
            AtFlags::EMPTY_PATH,
        )?)
    }
}

/// Copies all attributes of `from` to `to`. The owner is set first, because that clears mode bits and capabilities.
pub(super) fn keep(from: &impl AsFd, to: &impl AsFd) -> io::Result<()> {
    let stat = rustix::fs::fstat(from)?;
    let (user, group) = owner(&stat);
    rustix::fs::fchown(to, user, group)?;
    rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?;
    keep_extended(from.as_fd(), to.as_fd())?;
    Ok(rustix::fs::futimens(to, &times(&stat))?)
}

/// Copies only the access and modification times.
pub(super) fn keep_times(from: &impl AsFd, to: &impl AsFd) -> io::Result<()> {
    Ok(rustix::fs::futimens(to, &times(&rustix::fs::fstat(from)?))?)
}

/// Copies the owner and times to a file that cannot be opened.
pub(super) fn keep_unopened(at: &OwnedFd, name: &std::ffi::CStr, stat: &Stat) -> io::Result<()> {
    let ((user, group), itself) = (owner(stat), AtFlags::SYMLINK_NOFOLLOW);
    rustix::fs::chownat(at, name, user, group, itself)?;
    Ok(rustix::fs::utimensat(at, name, &times(stat), itself)?)
}

fn owner(stat: &Stat) -> (Option<Uid>, Option<Gid>) {
    let (user, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    (Some(user), Some(group))
}

fn times(stat: &Stat) -> Timestamps {
    let time = |seconds: i64, nanoseconds: u64| Timespec {
        tv_sec: seconds,
        tv_nsec: nanoseconds.try_into().unwrap_or(0),
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

fn keep_extended(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<()> {
    let mut names = Vec::with_capacity(LONGEST);
    match rustix::fs::flistxattr(from, spare_capacity(&mut names)) {
        Ok(_) | Err(Errno::NOTSUP) => {}
        Err(errno) => return Err(errno.into()),
    }
    for name in names.split(|byte| *byte == 0) {
        if name.is_empty() || OVERLAYS.iter().any(|own| name.starts_with(own)) {
            continue;
        }
        let mut value = Vec::with_capacity(LONGEST);
        rustix::fs::fgetxattr(from, name, spare_capacity(&mut value))?;
        match rustix::fs::fsetxattr(to, name, &value, XattrFlags::empty()) {
            // Not every file system has them.
            Ok(()) | Err(Errno::NOTSUP | Errno::PERM) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn copying_a_directory_tree_preserves_contents_and_metadata() {
        let directory = tempfile::tempdir().expect("a directory");
        let (from, to) = (directory.path().join("from"), directory.path().join("to"));
        std::fs::create_dir_all(from.join("sub")).expect("made");
        std::fs::create_dir(&to).expect("made");
        std::fs::write(from.join("sub/file"), "text").expect("written");
        std::fs::hard_link(from.join("sub/file"), from.join("again")).expect("linked");
        symlink("nowhere", from.join("link")).expect("linked");
        let at = File::open(&from).expect("opened");
        let mode = Mode::from_raw_mode(0o640);
        rustix::fs::mknodat(&at, "pipe", FileType::Fifo, mode, 0).expect("made");
        let (user, group) = (Some(Uid::from_raw(12)), Some(Gid::from_raw(34)));
        for name in ["sub/file", "link", "pipe", "sub"] {
            let itself = AtFlags::SYMLINK_NOFOLLOW;
            rustix::fs::chownat(&at, name, user, group, itself).expect("change the owner");
        }
        let mode = Mode::from_raw_mode(0o4711);
        rustix::fs::chmodat(&at, "sub/file", mode, AtFlags::empty()).expect("changed");
        // cap_net_raw+ep
        let capability = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        let file = File::open(from.join("sub/file")).expect("opened");
        let name = "security.capability";
        rustix::fs::fsetxattr(&file, name, &capability, XattrFlags::empty()).expect("set");
        for name in ["sub/file", "link", "pipe", "sub"] {
            let then = Timespec {
                tv_sec: 1_000_000,
                tv_nsec: 5,
            };
            let times = Timestamps {
                last_access: then,
                last_modification: then,
            };
            let itself = AtFlags::SYMLINK_NOFOLLOW;
            rustix::fs::utimensat(&at, name, &times, itself).expect("set");
        }

        let target = File::open(&to).expect("opened");
        tree(at.as_fd(), target.as_fd()).expect("copied");
        for name in ["sub", "sub/file", "again", "link", "pipe"] {
            let facts = |root: &Path| {
                let found = root.join(name).symlink_metadata().expect("there");
                let (owner, time) = (
                    (found.uid(), found.gid()),
                    (found.mtime(), found.mtime_nsec()),
                );
                (found.mode(), owner, time, found.nlink())
            };
            assert_eq!(facts(&to), facts(&from), "{name}");
        }
        assert_eq!(std::fs::read(to.join("again")).expect("read"), b"text");
        let copied = File::open(to.join("sub/file")).expect("opened");
        let mut found = [0; 32];
        let length = rustix::fs::fgetxattr(&copied, name, &mut found[..]).expect("there");
        assert_eq!(found[..length], capability);
    }
}

//! Resolves and creates paths inside the container's root. Symbolic links of an image cannot lead out of it.

use std::ffi::OsString;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::mount::{self as rmount, MoveMountFlags};
use rustix::path::Arg;

pub(super) fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?)
}

pub(super) fn attach_to(tree: BorrowedFd<'_>, target: BorrowedFd<'_>) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(rmount::move_mount(tree, "", target, "", flags)?)
}

pub(super) fn attach(tree: BorrowedFd<'_>, at: BorrowedFd<'_>, path: impl Arg) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    Ok(rmount::move_mount(tree, "", at, path, flags)?)
}

pub(super) fn open_in_root(root: BorrowedFd<'_>, path: &str) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    open_with(root, Path::new(path), OFlags::PATH, resolve)
}

/// Opens `path` below the directory `volume` with `O_PATH`. A link that leads out of the volume is an
/// [`io::ErrorKind::CrossesDevices`] error.
pub fn open_subpath(volume: BorrowedFd<'_>, path: &str) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
    open_with(volume, Path::new(path), OFlags::PATH, resolve).map_err(|error| match error.kind() {
        kind @ io::ErrorKind::CrossesDevices => {
            io::Error::new(kind, "the subpath is a link that leads out of the volume")
        }
        _ => error,
    })
}

/// Calls openat2(2).
pub(super) fn open_with(
    root: BorrowedFd<'_>,
    path: &Path,
    flags: OFlags,
    resolve: ResolveFlags,
) -> io::Result<OwnedFd> {
    // Limit the number of retries, because a file lease causes `EAGAIN` for as long as the lease is held.
    const ATTEMPTS: u32 = 10_000;
    for _ in 0..ATTEMPTS {
        match rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), resolve) {
            // The kernel could not rule out a race with a rename or mount (openat2(2)), so retry.
            Err(Errno::AGAIN | Errno::INTR) => {}
            opened => return Ok(opened?),
        }
    }
    Err(Errno::AGAIN.into())
}

/// Resolves the symbolic links in `path` as if `root` were `/`, and returns an absolute path. The path does not have to
/// exist.
pub(super) fn resolve(root: BorrowedFd<'_>, path: &str) -> io::Result<PathBuf> {
    const MAX_LINKS: u32 = 40; // as many as the kernel follows
    let reversed = |path: &Path| -> Vec<OsString> { path.iter().rev().map(Into::into).collect() };
    let mut pending = reversed(Path::new(path));
    let (mut resolved, mut links) = (PathBuf::new(), 0);
    while let Some(name) = pending.pop() {
        match name.as_encoded_bytes() {
            b"/" => resolved.clear(),
            b"." => {}
            b".." => {
                resolved.pop();
            }
            _ => match rustix::fs::readlinkat(root, resolved.join(&name), Vec::new()) {
                Ok(_) if links == MAX_LINKS => return Err(Errno::LOOP.into()),
                Ok(target) => {
                    links += 1;
                    pending.extend(reversed(Path::new(&OsString::from_vec(
                        target.into_bytes(),
                    ))));
                }
                Err(Errno::INVAL | Errno::NOENT) => resolved.push(name),
                Err(errno) => return Err(errno.into()),
            },
        }
    }
    Ok(Path::new("/").join(resolved))
}

/// Opens a path returned by [`resolve`], creating it and its parents if they are missing. This fails if a symbolic link has
/// appeared in the path in the meantime, so any check of the path also applies to the returned descriptor.
pub(super) fn create(root: BorrowedFd<'_>, path: &Path, directory: bool) -> io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
    let open = || open_with(root, path, OFlags::PATH, resolve);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(Errno::INVAL.into());
    };
    let parent = create(root, parent, true)?;
    let made = if directory {
        rustix::fs::mkdirat(&parent, name, Mode::from_raw_mode(0o755))
    } else {
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(0o644);
        rustix::fs::openat(&parent, name, flags, mode).map(drop)
    };
    // Another container may have created it concurrently in a shared volume.
    if !matches!(made, Err(Errno::EXIST)) {
        made?;
    }
    open()
}

/// Opens a directory below `root`, creating it and its parents if they are missing.
pub(super) fn ensure_directory(root: BorrowedFd<'_>, path: &str) -> io::Result<OwnedFd> {
    create(root, &resolve(root, path)?, true)
}

/// The parent and the last component of an absolute path.
pub(super) fn split(path: &str) -> (&str, &str) {
    let path = path.trim_end_matches('/');
    match path.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some((parent, name)) => (parent, name),
        None => ("/", path),
    }
}

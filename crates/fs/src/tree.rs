//! Removes and measures directory trees that a container or an archive can write.
//!
//! Such a tree can be too deep for the stack, for the limit on open files and for a path. The walk
//! is therefore iterative, and returns from deep directories through `..`. It follows no links.

use std::collections::HashSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{self, AtFlags, CWD, Dir, FileType, Mode, OFlags};
use rustix::io::Errno;
use rustix::path::Arg;

/// The number of outer directories that stay open.
const OPEN_LEVELS: usize = 32;

/// Removes a file or a directory tree. A missing path is not an error.
///
/// If an entry cannot be removed, the others still are, and the first error is returned.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    Ok(remove_tree_at(CWD, path)?)
}

/// Like [`remove_tree`], for an entry of `parent`.
pub fn remove_tree_at(parent: impl AsFd, name: impl Arg) -> Result<(), Errno> {
    let visit = |parent: BorrowedFd<'_>, name: &CStr| {
        match fs::unlinkat(parent, name, AtFlags::empty()) {
            Ok(()) => Ok(false),
            Err(Errno::ISDIR) => Ok(true),
            // A read-only file system refuses even a name that does not exist.
            Err(errno) => fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW).and(Err(errno)),
        }
    };
    walk(
        parent.as_fd(),
        &name.into_c_str()?,
        visit,
        |parent, name| fs::unlinkat(parent, name, AtFlags::REMOVEDIR),
    )
}

/// Sums the lengths of the files below a directory, and counts hard links once.
pub fn tree_size(directory: &Path) -> io::Result<u64> {
    Ok(sum(directory, |stat| stat.st_size.unsigned_abs())?.0)
}

/// Returns the bytes that the files below a directory occupy, and the number of its entries.
pub fn tree_usage(directory: &Path) -> io::Result<(u64, u64)> {
    sum(directory, |stat| {
        stat.st_blocks.unsigned_abs().saturating_mul(512)
    })
}

fn sum(directory: &Path, size: fn(&fs::Stat) -> u64) -> io::Result<(u64, u64)> {
    let (mut bytes, mut entries, mut linked) = (0_u64, 0, HashSet::new());
    let visit = |parent: BorrowedFd<'_>, name: &CStr| {
        let stat = fs::statat(parent, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let is_directory = FileType::from_raw_mode(stat.st_mode) == FileType::Directory;
        if !is_directory && (stat.st_nlink == 1 || linked.insert((stat.st_dev, stat.st_ino))) {
            bytes = bytes.saturating_add(size(&stat));
        }
        entries += 1;
        Ok(is_directory)
    };

    // The dot follows a link to the directory itself.
    let path = CString::new(directory.join(".").as_os_str().as_bytes())?;
    walk(CWD, &path, visit, |_, _| Ok(()))?;
    Ok((bytes, entries))
}

/// A directory that the walk is in.
struct Level {
    name: CString,
    /// `None` while the walk is below this directory, unless it is one of the outer ones.
    directory: Option<OwnedFd>,
    inode: (u64, u64),
    pending: Vec<CString>,
}

impl Level {
    fn enter(parent: BorrowedFd<'_>, name: CString) -> Result<Self, Errno> {
        let (directory, inode) = open(parent, &name)?;

        let mut pending = Vec::new();
        for entry in Dir::read_from(&directory)? {
            let entry = entry?;
            if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                pending.push(entry.file_name().to_owned());
            }
        }
        Ok(Self {
            name,
            directory: Some(directory),
            inode,
            pending,
        })
    }

    fn fd(&self) -> BorrowedFd<'_> {
        self.directory
            .as_ref()
            .expect("the innermost level is open")
            .as_fd()
    }

    /// Opens this directory again. Fails if `child` was moved, which could lead out of the tree.
    fn return_from(&mut self, child: &Self) -> Result<(), Errno> {
        if self.directory.is_none() {
            let (directory, inode) = open(child.fd(), c"..")?;
            if inode != self.inode {
                return Err(Errno::STALE);
            }
            self.directory = Some(directory);
        }
        Ok(())
    }
}

fn open(parent: BorrowedFd<'_>, name: &CStr) -> Result<(OwnedFd, (u64, u64)), Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = fs::openat(parent, name, flags, Mode::empty())?;
    let stat = fs::fstat(&directory)?;
    Ok((directory, (stat.st_dev, stat.st_ino)))
}

/// Calls `visit` for each entry. If that returns true, walks the entry and then calls `leave`.
fn walk(
    base: BorrowedFd<'_>,
    name: &CStr,
    mut visit: impl FnMut(BorrowedFd<'_>, &CStr) -> Result<bool, Errno>,
    leave: impl Fn(BorrowedFd<'_>, &CStr) -> Result<(), Errno>,
) -> Result<(), Errno> {
    let mut levels: Vec<Level> = Vec::new();
    let mut next = Some(name.to_owned());
    let mut result = Ok(());

    loop {
        let step = if let Some(name) = next {
            let parent = levels.last().map_or(base, Level::fd);
            let entered = visit(parent, &name).and_then(|is_directory| {
                is_directory.then(|| Level::enter(parent, name)).transpose()
            });
            entered.map(|level| {
                let Some(level) = level else { return };
                if let Some([.., parent]) = levels.get_mut(OPEN_LEVELS..) {
                    parent.directory = None;
                }
                levels.push(level);
            })
        } else if let Some(done) = levels.pop() {
            if let Some(parent) = levels.last_mut() {
                parent.return_from(&done)?;
            }
            drop(done.directory);
            leave(levels.last().map_or(base, Level::fd), &done.name)
        } else {
            return result;
        };

        // A container may remove entries during the walk.
        if step != Err(Errno::NOENT) {
            result = result.and(step);
        }
        next = levels.last_mut().and_then(|level| level.pending.pop());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deep_directory_tree_does_not_cause_a_stack_overflow() {
        let temporary = tempfile::tempdir().unwrap();
        let (root, outside) = (temporary.path().join("d"), temporary.path().join("kept"));
        std::fs::write(&outside, "data").unwrap();
        let mut at = OwnedFd::from(std::fs::File::open(temporary.path()).unwrap());
        for _ in 0..3000 {
            fs::mkdirat(&at, "d", Mode::RWXU).unwrap();
            at = open(at.as_fd(), c"d").unwrap().0;
            fs::symlinkat("..", &at, "link").unwrap();
        }
        drop(at);

        let thread = std::thread::Builder::new()
            .stack_size(64 << 10)
            .spawn(move || {
                assert_eq!(tree_size(&root).unwrap(), 6000);
                remove_tree(&root).unwrap();
                assert!(!root.exists());
                remove_tree(&root).unwrap();
            });
        thread.unwrap().join().unwrap();
        assert!(outside.exists());
    }
}

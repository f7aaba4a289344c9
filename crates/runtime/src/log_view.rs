//! A directory with the layout of `/var/lib/docker`, for the containers that read logs.
//!
//! A container's own directory also has its writable layer, so the view has hard links to the log
//! files. It exists only once a container has mounted it. That container may be able to change it,
//! so no symbolic link in it is followed.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind::{AlreadyExists, NotFound};
use std::io::{self, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, mkdirat, openat, renameat, statat, unlinkat};

use crate::errors::ignore;
use crate::paths::rotated;

const CONTAINERS: &str = "containers";
const CONFIG: &str = "config.v2.json";
const NEW_CONFIG: &str = ".config.new";
const DIRECTORY_MODE: u32 = 0o710;

/// The view of one node's logs. Its methods block.
#[derive(Clone, Debug)]
pub struct LogView {
    root: PathBuf,
    /// The parent of the containers' own directories.
    states: PathBuf,
}

impl LogView {
    pub(crate) fn new(states: &Path) -> Self {
        Self {
            root: states.with_file_name("log-view"),
            states: states.to_owned(),
        }
    }

    /// The equivalent of `/var/lib/docker`.
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn exists(&self) -> bool {
        self.root.join(CONTAINERS).exists()
    }

    /// Creates the view, and removes the entries that a crash or an older release has left.
    pub fn create(&self) -> io::Result<()> {
        let containers = self.root.join(CONTAINERS);
        fs::DirBuilder::new()
            .recursive(true)
            .mode(DIRECTORY_MODE)
            .create(&containers)?;

        for entry in fs::read_dir(containers)? {
            let entry = entry?;
            let id = entry.file_name();
            if !self.states.join(&id).exists() || !entry.file_type()?.is_dir() {
                self.remove(&id)?;
            }
        }
        Ok(())
    }

    /// Shows the container's `log`, next to its description `config`.
    pub fn add(&self, id: &str, log: &Path, config: &[u8]) -> io::Result<()> {
        // A file lock would let a container that mounts the view block the daemon.
        static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
        let _turn = TURN.lock();

        let containers = self.containers()?;
        let made = mkdirat(&containers, id, Mode::from_raw_mode(DIRECTORY_MODE));
        ignore(AlreadyExists, made)?;
        let directory = open(containers, id)?;

        // A shipper reads the description as soon as it finds the log.
        let _ = unlinkat(&directory, NEW_CONFIG, AtFlags::empty());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        File::from(openat(
            &directory,
            NEW_CONFIG,
            flags,
            Mode::from_raw_mode(0o640),
        )?)
        .write_all(config)?;
        renameat(&directory, NEW_CONFIG, &directory, CONFIG)?;

        // The second pass repairs what a concurrent rotation has done to the first.
        let _ = link(&directory, log);
        link(&directory, log)?;

        // The container may have been removed meanwhile.
        if self.states.join(id).exists() {
            Ok(())
        } else {
            self.remove(id.as_ref())
        }
    }

    /// Repeats a rotation of `log` in the view, if that shows it.
    pub(crate) fn follow(log: &Path) -> io::Result<()> {
        let state = log.parent().unwrap_or(log);
        let (Some(states), Some(id)) = (state.parent(), state.file_name()) else {
            return Ok(());
        };
        let containers = Self::new(states).containers();
        ignore(
            NotFound,
            containers.and_then(|containers| link(&open(containers, id)?, log)),
        )
    }

    pub(crate) fn remove(&self, id: &OsStr) -> io::Result<()> {
        let remove = |containers| shoal_fs::remove_tree_at(containers, id).map_err(io::Error::from);
        ignore(NotFound, self.containers().and_then(remove))
    }

    fn containers(&self) -> io::Result<OwnedFd> {
        open(CWD, self.root.join(CONTAINERS))
    }
}

fn open(parent: impl AsFd, name: impl AsRef<Path>) -> io::Result<OwnedFd> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(openat(parent, name.as_ref(), flags, Mode::empty())?)
}

/// Gives each file of `log` the same name in `directory`.
fn link(directory: &OwnedFd, log: &Path) -> io::Result<()> {
    let name = |n| rotated(Path::new(log.file_name().unwrap_or_default()), n);
    let shown = |n| statat(directory, name(n), AtFlags::SYMLINK_NOFOLLOW).map(|file| file.st_ino);
    let files =
        (0..u32::MAX).map_while(|n| Some((n, rustix::fs::stat(rotated(log, n)).ok()?.st_ino)));

    for (n, inode) in files.collect::<Vec<_>>().into_iter().rev() {
        if shown(n) == Ok(inode) {
            continue;
        }
        // Shippers recognise a rotation by the rename.
        if n == 0
            || shown(n - 1) != Ok(inode)
            || renameat(directory, name(n - 1), directory, name(n)).is_err()
        {
            let _ = unlinkat(directory, name(n), AtFlags::empty());
            let linked = linkat(CWD, rotated(log, n), directory, name(n), AtFlags::empty());
            ignore(AlreadyExists, linked)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_view_follows_no_link_and_forgets_removed_containers() {
        let dir = tempfile::tempdir().expect("a directory");
        let (states, other) = (dir.path().join("states"), dir.path().join("other"));
        let view = LogView::new(&states);
        fs::create_dir(&other).expect("creates");
        view.create().expect("creates");
        let entry = view.root.join("containers/a");
        std::os::unix::fs::symlink(&other, &entry).expect("links");

        assert!(view.add("a", &states.join("a/a-json.log"), b"{}").is_err());
        view.create().expect("cleans up");

        assert!(!entry.is_symlink());
        assert_eq!(fs::read_dir(other).expect("exists").count(), 0);
    }
}

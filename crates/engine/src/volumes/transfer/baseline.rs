//! Remembers what a live pass has sent, so that the final pass reads only what has changed since.
//!
//! A change time can miss a write in two ways. A page that is already dirty can be written through
//! a memory map without a fault, so the pass begins with a flush, which write-protects every page.
//! Two changes within one tick of the clock get the same time, so only times from well before that
//! flush are trusted.

use std::{
    collections::HashMap,
    fs::{File, Metadata},
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    time::Duration,
};

use nix::sys::statfs::{self, FsType};
use rustix::fs::{self, AtFlags, FileType, Stat};
use shoal_types::Timestamp;

use super::{
    lookahead::{Version, version},
    pages::Pages,
};
use crate::{
    clock,
    files::root::{join, names, open_below},
};

/// The file systems that update the change time when a clean, mapped page is written.
const TRUSTED: [FsType; 3] = [statfs::EXT4_SUPER_MAGIC, statfs::BTRFS_SUPER_MAGIC, XFS];
const XFS: FsType = FsType(0x5846_5342);
/// More than a tick of the kernel's clock.
pub(super) const TICK: Duration = Duration::from_millis(100);
/// More than a tick of a file system that stores whole seconds.
const COARSE_TICK: Duration = Duration::from_secs(2);

/// The tree that the receiver has after the live pass `id`.
#[derive(Debug)]
pub(crate) struct Baseline {
    pub(super) id: u64,
    pub(super) root: Sent,
    pub(super) pages: Pages,
    pub(super) is_keyed: bool,
}

impl Baseline {
    /// Returns whether the receiver has accepted a key for the digests.
    pub(crate) fn is_keyed(&self) -> bool {
        self.is_keyed
    }
}

#[derive(Debug)]
pub(super) struct Sent {
    /// `None` if the entry could change and keep its version.
    pub(super) version: Option<Version>,
    /// `None` unless the entry is a directory.
    pub(super) entries: Option<SentEntries>,
}

/// Sorted by name.
pub(super) type SentEntries = Vec<(Vec<u8>, Sent)>;

/// Tells which versions are certain to change with the next write.
#[derive(Clone, Copy)]
pub(super) struct Trust {
    device: Option<u64>,
    flushed_at: Timestamp,
}

impl Trust {
    /// Flushes the file system of `root`. This must precede every read of the pass.
    pub(super) fn establish(root: &File) -> io::Result<Self> {
        let (flushed_at, device) = (clock::now(), root.metadata()?.dev());
        let kind = statfs::fstatfs(root)?.filesystem_type();

        // A disk that can no longer be written can still be copied.
        let device = (TRUSTED.contains(&kind) && fs::syncfs(root).is_ok()).then_some(device);
        Ok(Self { device, flushed_at })
    }

    pub(super) fn version(self, of: &Metadata) -> Option<Version> {
        let tick = if of.ctime_nsec() == 0 {
            COARSE_TICK
        } else {
            TICK
        };
        let is_settled = changed_at(of).after(tick) < self.flushed_at;
        (is_settled && self.device == Some(of.dev())).then(|| version(of))
    }
}

pub(super) fn changed_at(of: &Metadata) -> Timestamp {
    Timestamp::from_unix(of.ctime(), u32::try_from(of.ctime_nsec()).unwrap_or(0))
}

/// The changed entries of a directory, by name.
pub(super) type Changes = Vec<(Vec<u8>, Change)>;

pub(super) enum Change {
    Removed,
    /// The entry must be sent, with everything below it.
    Whole,
    /// Both sides have a directory of this name.
    Inside(Changes),
}

/// Compares a tree with its baseline, with one system call for each unchanged file.
#[derive(Default)]
pub(super) struct Scan {
    /// The paths of the changed files of which the receiver has an earlier state.
    pub(super) outdated: Vec<Vec<u8>>,
    /// A path of each unchanged inode that has several links.
    pub(super) originals: HashMap<(u64, u64), Vec<u8>>,
}

impl Scan {
    pub(super) fn directory(
        &mut self,
        directory: &OwnedFd,
        path: &[u8],
        sent: &Sent,
    ) -> io::Result<Changes> {
        let known = sent.entries.as_deref().unwrap_or_default();
        let mut changes = Changes::new();
        for (name, entry) in known {
            if let Some(change) = self.entry(directory, path, name, entry)? {
                changes.push((name.clone(), change));
            }
        }

        if !sent.matches(&fs::fstat(directory)?) {
            let mut new = names(directory)?;
            new.retain(|name| {
                known
                    .binary_search_by(|(other, _)| other.cmp(name))
                    .is_err()
            });
            changes.extend(new.into_iter().map(|name| (name, Change::Whole)));
        }
        Ok(changes)
    }

    fn entry(
        &mut self,
        directory: &OwnedFd,
        parent: &[u8],
        name: &[u8],
        sent: &Sent,
    ) -> io::Result<Option<Change>> {
        let found = match fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(rustix::io::Errno::NOENT) => return Ok(Some(Change::Removed)),
            found => found?,
        };
        let (kind, is_same) = (FileType::from_raw_mode(found.st_mode), sent.matches(&found));

        if kind == FileType::Directory && sent.entries.is_some() {
            let inside =
                self.directory(&open_below(directory, name)?, &join(parent, name), sent)?;
            return Ok((!is_same || !inside.is_empty()).then_some(Change::Inside(inside)));
        }

        if is_same && found.st_nlink > 1 {
            self.originals
                .insert((found.st_dev, found.st_ino), join(parent, name));
        } else if !is_same && kind == FileType::RegularFile && sent.entries.is_none() {
            self.outdated.push(join(parent, name));
        }
        Ok((!is_same).then_some(Change::Whole))
    }
}

impl Sent {
    fn matches(&self, found: &Stat) -> bool {
        self.version
            .is_some_and(|(device, inode, size, seconds, nanos)| {
                (device, inode, seconds) == (found.st_dev, found.st_ino, found.st_ctime)
                    && size.cast_signed() == found.st_size
                    && i128::from(nanos) == i128::from(found.st_ctime_nsec)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_time_within_a_tick_of_the_flush_is_not_trusted() {
        let file = tempfile::tempfile().unwrap().metadata().unwrap();
        let is_trusted = |device, age| {
            let flushed_at = changed_at(&file).after(age);
            Trust { device, flushed_at }.version(&file).is_some()
        };

        assert!(is_trusted(Some(file.dev()), COARSE_TICK * 2));
        assert!(!is_trusted(Some(file.dev()), Duration::from_millis(10)));
        assert!(!is_trusted(None, COARSE_TICK * 2));
    }
}

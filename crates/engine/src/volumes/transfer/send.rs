//! The sending side of a pass.
//!
//! A container may change the tree during the walk. Each entry is therefore opened relative to its open directory, without
//! following symbolic links, so that no change can lead the walk outside of the volume.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::{File, Metadata},
    io,
    os::{
        fd::OwnedFd,
        unix::{
            ffi::OsStrExt,
            fs::{FileExt as _, MetadataExt},
        },
    },
    path::{Path, PathBuf},
};

use rustix::fs::{self, OFlags};
use shoal_image::Digest;
use shoal_types::Timestamp;

use super::{
    baseline::{Change, Changes, Sent, SentEntries, Trust, changed_at},
    channel::Channel,
    error::{TransferError, at},
    lookahead::{Lookahead, version},
    message::{Attributes, BLOCK_SIZE, Budget, DEPTH_LIMIT, Digests, Inventory, Update},
    pages::{Comparison, FilePages, Pages},
    tree::{next_block, read_attributes, read_block},
};
use crate::{
    clock,
    files::root::{by_number, join, names, open_below, reopen},
};

/// The number of blocks that are compared between two messages.
const BATCH: usize = 128;

/// `first` is the first message, if it has already been received.
pub(super) fn read_inventory(
    channel: &mut Channel,
    mut first: Option<Inventory>,
) -> Result<HashMap<Vec<u8>, Digests>, TransferError> {
    // The receiver may be waiting for a message of the caller.
    channel.flush()?;
    let mut files: Vec<(Vec<u8>, Digests)> = Vec::new();
    let mut budget = Budget::default();
    loop {
        match first.take().map_or_else(|| channel.receive(), Ok)? {
            Inventory::File(path) => {
                budget.add_entry(&path)?;
                files.push((path, Digests::new()));
            }
            Inventory::Block { offset, digest } => {
                budget.add_entry(&[])?;
                let file = files
                    .last_mut()
                    .filter(|_| offset.is_multiple_of(BLOCK_SIZE));
                let (_, digests) = file.ok_or(TransferError::Protocol("a misplaced block"))?;
                digests.insert(offset, digest);
            }
            Inventory::End => return Ok(files.into_iter().collect()),
            Inventory::Holds(_) => return Err(TransferError::Protocol("a misplaced baseline")),
            Inventory::Keyed => return Err(TransferError::Protocol("a misplaced key")),
        }
    }
}

pub(super) struct Sender<'a> {
    pub(super) channel: &'a mut Channel,
    pub(super) root: &'a Path,
    pub(super) is_final: bool,
    /// Set if the pass records a baseline.
    pub(super) trust: Option<Trust>,
    pub(super) new_pages: Option<&'a mut Pages>,
    /// Set if the pass builds on a baseline.
    pub(super) old_pages: Option<&'a Pages>,
    /// A change after this time fails the pass.
    pub(super) still_since: Option<Timestamp>,
    pub(super) inventory: HashMap<Vec<u8>, Digests>,
    pub(super) lookahead: Lookahead,
    /// The first path of each inode that has several links.
    pub(super) originals: HashMap<(u64, u64), Vec<u8>>,
    baseline_budget: Budget,
    block: Vec<u8>,
}

/// An open directory entry.
pub(super) struct Entry {
    pub(super) found: OwnedFd,
    pub(super) metadata: Metadata,
    pub(super) attributes: Attributes,
}

impl Entry {
    pub(super) fn open(directory: &OwnedFd, name: &[u8]) -> io::Result<Self> {
        let found = File::from(open_below(directory, name)?);
        let metadata = found.metadata()?;
        let path = Path::new(&by_number(directory)).join(OsStr::from_bytes(name));
        Ok(Self {
            attributes: read_attributes(&path, &metadata)?,
            found: found.into(),
            metadata,
        })
    }
}

impl<'a> Sender<'a> {
    pub(super) fn new(channel: &'a mut Channel, root: &'a Path, is_final: bool) -> Self {
        Self {
            lookahead: Lookahead::new(channel.hasher.clone()),
            channel,
            root,
            is_final,
            trust: None,
            new_pages: None,
            old_pages: None,
            still_since: None,
            inventory: HashMap::new(),
            originals: HashMap::new(),
            baseline_budget: Budget::default(),
            block: Vec::new(),
        }
    }

    /// Sends the entries of the directory at `path`. Returns them if the pass records a baseline.
    pub(super) fn entries(
        &mut self,
        directory: &OwnedFd,
        path: &[u8],
        depth: usize,
    ) -> Result<SentEntries, TransferError> {
        if depth > DEPTH_LIMIT {
            return Err(TransferError::Limit {
                limit: DEPTH_LIMIT,
                unit: "nested directories",
            });
        }

        let listed = names(directory).map_err(io::Error::from);
        let mut recorded = SentEntries::new();
        for name in self.unless_removed(listed, path)?.unwrap_or_default() {
            let sent = self.entry(directory, path, name.clone(), depth, None)?;
            if let Some(sent) = sent.filter(|_| self.trust.is_some()) {
                self.baseline_budget.add_entry(&name)?;
                recorded.push((name, sent));
            }
        }
        recorded.shrink_to_fit();
        Ok(recorded)
    }

    /// Sends the changed entries of the directory at `path`.
    pub(super) fn changes(
        &mut self,
        directory: &OwnedFd,
        path: &[u8],
        depth: usize,
        changes: Changes,
    ) -> Result<(), TransferError> {
        for (name, change) in changes {
            match change {
                Change::Removed => self.channel.send(&Update::Remove { name })?,
                Change::Whole => drop(self.entry(directory, path, name, depth, None)?),
                Change::Inside(only) => {
                    drop(self.entry(directory, path, name, depth, Some(only))?);
                }
            }
        }
        Ok(())
    }

    /// Sends an entry, unless it was removed. `only` selects among the entries of a directory.
    fn entry(
        &mut self,
        directory: &OwnedFd,
        parent: &[u8],
        name: Vec<u8>,
        depth: usize,
        only: Option<Changes>,
    ) -> Result<Option<Sent>, TransferError> {
        let path = join(parent, &name);
        let Some(entry) = self.unless_removed(Entry::open(directory, &name), &path)? else {
            return Ok(None);
        };
        self.check_still(&entry.metadata, &path)?;
        let version = self.trust.and_then(|trust| trust.version(&entry.metadata));

        let mut entries = None;
        if entry.metadata.is_dir() {
            self.channel.send(&Update::Enter { name })?;
            match only {
                Some(changes) => self.changes(&entry.found, &path, depth + 1, changes)?,
                None => entries = Some(self.entries(&entry.found, &path, depth + 1)?),
            }
            self.channel.send(&Update::Leave(entry.attributes))?;
        } else {
            self.leaf(entry, name, &path)?;
        }
        Ok(Some(Sent { version, entries }))
    }

    /// Detects the host's processes, which are never paused. A time in the future only means that
    /// the clock was set back.
    pub(super) fn check_still(&self, found: &Metadata, path: &[u8]) -> Result<(), TransferError> {
        let is_during = |since| (since..=clock::now()).contains(&changed_at(found));
        if (found.is_dir() || found.is_file()) && self.still_since.is_some_and(is_during) {
            return Err(TransferError::Changed(self.full_path(path)));
        }
        Ok(())
    }

    /// Returns `None` if the entry at `path` was removed during a live pass.
    fn unless_removed<T>(
        &self,
        result: io::Result<T>,
        path: &[u8],
    ) -> Result<Option<T>, TransferError> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::NotFound && !self.is_final => Ok(None),
            result => result.map(Some).map_err(at(&self.full_path(path))),
        }
    }

    fn full_path(&self, path: &[u8]) -> PathBuf {
        self.root.join(OsStr::from_bytes(path))
    }

    /// Sends an entry that is not a directory.
    pub(super) fn leaf(
        &mut self,
        entry: Entry,
        name: Vec<u8>,
        path: &[u8],
    ) -> Result<(), TransferError> {
        let metadata = &entry.metadata;
        if metadata.nlink() > 1 {
            let inode = (metadata.dev(), metadata.ino());
            if let Some(original) = self.originals.get(&inode).cloned() {
                return self.channel.send(&Update::HardLink { name, original });
            }
            self.originals.insert(inode, path.to_vec());
        }
        let update = if metadata.is_file() {
            self.file(&entry, name, path)?;
            Update::Close(entry.attributes)
        } else if metadata.is_symlink() {
            let target = fs::readlinkat(&entry.found, "", Vec::new());
            Update::Symlink {
                name,
                target: target.map_err(at(&self.full_path(path)))?.into_bytes(),
                attributes: entry.attributes,
            }
        } else {
            Update::Special {
                name,
                device: metadata.rdev(),
                attributes: entry.attributes,
            }
        };
        self.channel.send(&update)
    }

    fn file(&mut self, entry: &Entry, name: Vec<u8>, path: &[u8]) -> Result<(), TransferError> {
        let (before, full_path) = (&entry.metadata, self.full_path(path));
        let file = reopen(&entry.found, OFlags::RDONLY | OFlags::NOATIME);
        let file = File::from(file.map_err(at(&full_path))?);
        let size = before.len();
        self.channel.send(&Update::File {
            name,
            size,
            is_sparse: shoal_fs::attributes::has_holes(before),
        })?;
        let sent = match self.old_pages.and_then(|pages| pages.of(path)) {
            Some(comparison) => self.changed_pages(&file, size, comparison, &full_path),
            None => self.blocks(&file, before, path),
        };

        // A change also explains a failed read.
        let after = file.metadata().map_err(at(&full_path))?;
        if self.is_final && version(before) != version(&after) {
            return Err(TransferError::Changed(full_path));
        }
        sent
    }

    /// Sends the blocks that differ from the receiver's inventory.
    fn blocks(&mut self, file: &File, before: &Metadata, path: &[u8]) -> Result<(), TransferError> {
        let (size, full_path) = (before.len(), self.full_path(path));
        let mut theirs = self.inventory.remove(path).unwrap_or_default();
        let known = self.lookahead.take(before);
        let mut recorded = (size >= BLOCK_SIZE && before.nlink() == 1).then(FilePages::new);
        let mut from = 0;
        loop {
            // A hole is skipped, unless the receiver has data there.
            let ours = next_block(file, from).map_err(at(&full_path))?;
            let next = ours.into_iter().chain(theirs.keys().next().copied()).min();
            let Some(offset) = next.filter(|offset| *offset < size) else {
                break;
            };
            let digest = theirs.remove(&offset);
            if digest.is_some() && digest.as_ref() == known.get(&offset) {
                self.channel.send(&Update::Unchanged)?;
                recorded = None;
            } else {
                read_block(file, offset, size, &mut self.block).map_err(at(&full_path))?;
                self.send_block(offset, digest)?;
                // If the file has shrunk, the rest of the receiver's block is unknown.
                let is_whole = self.block.len() as u64 == BLOCK_SIZE.min(size - offset);
                recorded = (recorded.filter(|_| is_whole))
                    .and_then(|own| self.new_pages.as_ref()?.add_block(own, offset, &self.block));
            }
            from = offset + BLOCK_SIZE;
        }

        if let (Some(pages), Some(recorded)) = (&mut self.new_pages, recorded) {
            pages.insert(path, recorded);
        }
        Ok(())
    }

    /// Sends the pages that have changed since the live pass.
    fn changed_pages(
        &mut self,
        file: &File,
        size: u64,
        comparison: Comparison<'_>,
        path: &Path,
    ) -> Result<(), TransferError> {
        for batch in comparison
            .blocks(file, size)
            .map_err(at(path))?
            .chunks(BATCH)
        {
            for range in comparison
                .differences(file, size, batch)
                .map_err(at(path))?
            {
                let length = usize::try_from(range.end - range.start).unwrap_or_default();
                self.block.resize(length, 0);
                file.read_exact_at(&mut self.block, range.start)
                    .map_err(at(path))?;
                self.send_block(range.start, None)?;
            }
            self.channel.send(&Update::Unchanged)?;
        }
        Ok(())
    }

    /// Sends the current block, unless it has the digest `theirs`.
    fn send_block(&mut self, offset: u64, theirs: Option<Digest>) -> Result<(), TransferError> {
        let is_verified = self.is_final || self.trust.is_some();
        let digest =
            (is_verified || theirs.is_some()).then(|| self.channel.hasher.digest(&self.block));
        if theirs.is_some() && digest == theirs {
            return self.channel.send(&Update::Unchanged);
        }
        self.channel.send(&Update::Block { offset, digest })?;
        self.channel.send_bytes(&self.block)
    }
}

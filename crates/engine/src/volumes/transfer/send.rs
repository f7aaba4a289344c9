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
        unix::{ffi::OsStrExt, fs::MetadataExt},
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use rustix::fs::{self, OFlags};
use shoal_image::Digest;
use shoal_types::project_files::SINGLE_FILE;

use super::{
    channel::Channel,
    error::{TransferError, at},
    lookahead::{Lookahead, version},
    message::{Attributes, BLOCK_SIZE, DEPTH_LIMIT, Digests, Inventory, Update},
    tree::{next_block, read_attributes, read_block},
};
use crate::files::root::{by_number, join, names, open_below, reopen};

/// The maximum memory for the receiver's inventory.
const INVENTORY_LIMIT: usize = 1 << 30;
/// The approximate memory for a file or block in the inventory, without the path.
const INVENTORY_ENTRY_SIZE: usize = 128;

/// Sends the directory `root`. `confirm` runs after the last file has been read, and can still fail the pass.
pub(crate) fn send(
    channel: &mut Channel,
    root: &Path,
    is_final: bool,
    confirm: impl FnOnce() -> Result<(), TransferError>,
) -> Result<(), TransferError> {
    let directory = File::open(root).map_err(at(root))?;
    let metadata = directory.metadata().map_err(at(root))?;
    let attributes = read_attributes(&root.join("."), &metadata).map_err(at(root))?;
    let directory = OwnedFd::from(directory);
    let (mut lookahead, has_inventory) = (
        Lookahead::new(channel.hasher.clone()),
        AtomicBool::new(false),
    );
    let inventory = thread::scope(|scope| {
        if is_final {
            // After an error, the pass reads the remaining files itself, and reports that error.
            scope.spawn(|| lookahead.read(&directory, 0, &has_inventory).is_ok());
        }
        let inventory = read_inventory(channel);
        has_inventory.store(true, Ordering::Relaxed);
        inventory
    })?;
    let mut sender = Sender {
        inventory,
        lookahead,
        channel,
        root,
        is_final,
        originals: HashMap::new(),
        block: Vec::new(),
    };
    sender.entries(&directory, &[], 0)?;
    confirm()?;
    channel.send(&Update::Leave(attributes))?;
    channel.flush()
}

/// Sends a directory that has only the file at `path`, under the name [`SINGLE_FILE`].
pub(crate) fn send_file(
    channel: &mut Channel,
    path: &Path,
    is_final: bool,
) -> Result<(), TransferError> {
    let directory = File::open(path.parent().unwrap_or(path)).map_err(at(path))?;
    let name = path.file_name().unwrap_or_default().as_bytes();
    let mut sender = Sender {
        inventory: read_inventory(channel)?,
        lookahead: Lookahead::default(),
        channel,
        root: path,
        is_final,
        originals: HashMap::new(),
        block: Vec::new(),
    };

    let entry = Entry::open(&OwnedFd::from(directory), name).map_err(at(path))?;
    sender.leaf(entry, SINGLE_FILE.into(), SINGLE_FILE.as_bytes())?;
    channel.send(&Update::Leave(Attributes {
        mode: 0o755,
        ..Attributes::default()
    }))?;
    channel.flush()
}

fn read_inventory(channel: &mut Channel) -> Result<HashMap<Vec<u8>, Digests>, TransferError> {
    // The receiver may be waiting for a message of the caller.
    channel.flush()?;
    let mut files: Vec<(Vec<u8>, Digests)> = Vec::new();
    let mut memory = 0;
    while memory < INVENTORY_LIMIT {
        memory += INVENTORY_ENTRY_SIZE;
        match channel.receive::<Inventory>()? {
            Inventory::File(path) => {
                memory += path.len();
                files.push((path, Digests::new()));
            }
            Inventory::Block { offset, digest } => {
                let file = files
                    .last_mut()
                    .filter(|_| offset.is_multiple_of(BLOCK_SIZE));
                let (_, digests) = file.ok_or(TransferError::Protocol("a misplaced block"))?;
                digests.insert(offset, digest);
            }
            Inventory::End => return Ok(files.into_iter().collect()),
        }
    }
    Err(TransferError::Limit {
        limit: INVENTORY_LIMIT,
        unit: "bytes of paths and digests",
    })
}

struct Sender<'a> {
    channel: &'a mut Channel,
    root: &'a Path,
    is_final: bool,
    inventory: HashMap<Vec<u8>, Digests>,
    lookahead: Lookahead,
    /// The first path of each inode that has several links.
    originals: HashMap<(u64, u64), Vec<u8>>,
    block: Vec<u8>,
}

/// An open directory entry.
struct Entry {
    found: OwnedFd,
    metadata: Metadata,
    attributes: Attributes,
}

impl Entry {
    fn open(directory: &OwnedFd, name: &[u8]) -> io::Result<Self> {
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

impl Sender<'_> {
    /// Sends the entries of the directory at `path`.
    fn entries(
        &mut self,
        directory: &OwnedFd,
        path: &[u8],
        depth: usize,
    ) -> Result<(), TransferError> {
        if depth > DEPTH_LIMIT {
            return Err(TransferError::Limit {
                limit: DEPTH_LIMIT,
                unit: "nested directories",
            });
        }
        let listed = names(directory).map_err(io::Error::from);
        for name in self.unless_removed(listed, path)?.unwrap_or_default() {
            let path = join(path, &name);
            let Some(entry) = self.unless_removed(Entry::open(directory, &name), &path)? else {
                continue;
            };
            if entry.metadata.is_dir() {
                self.channel.send(&Update::Enter { name })?;
                self.entries(&entry.found, &path, depth + 1)?;
                self.channel.send(&Update::Leave(entry.attributes))?;
            } else {
                self.leaf(entry, name, &path)?;
            }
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
    fn leaf(&mut self, entry: Entry, name: Vec<u8>, path: &[u8]) -> Result<(), TransferError> {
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
            is_sparse: before.blocks().saturating_mul(512) < size,
        })?;
        let mut theirs = self.inventory.remove(path).unwrap_or_default();
        let known = self.lookahead.take(before);
        let mut from = 0;
        loop {
            // A hole is skipped, unless the receiver has data there.
            let ours = next_block(&file, from).map_err(at(&full_path))?;
            let next = ours.into_iter().chain(theirs.keys().next().copied()).min();
            let Some(offset) = next.filter(|offset| *offset < size) else {
                break;
            };
            let digest = theirs.remove(&offset);
            if digest.is_some() && digest.as_ref() == known.get(&offset) {
                self.channel.send(&Update::Unchanged)?;
            } else {
                read_block(&file, offset, size, &mut self.block).map_err(at(&full_path))?;
                self.send_block(offset, digest)?;
            }
            from = offset + BLOCK_SIZE;
        }
        let after = file.metadata().map_err(at(&full_path))?;
        if self.is_final && version(before) != version(&after) {
            return Err(TransferError::Changed(full_path));
        }
        Ok(())
    }

    /// Sends the current block, unless it has the digest `theirs`.
    fn send_block(&mut self, offset: u64, theirs: Option<Digest>) -> Result<(), TransferError> {
        let digest =
            (self.is_final || theirs.is_some()).then(|| self.channel.hasher.digest(&self.block));
        if theirs.is_some() && digest == theirs {
            return self.channel.send(&Update::Unchanged);
        }
        self.channel.send(&Update::Block { offset, digest })?;
        self.channel.send_bytes(&self.block)
    }
}

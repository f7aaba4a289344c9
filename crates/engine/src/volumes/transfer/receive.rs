//! The receiving side of a pass.
//!
//! The sender is not trusted. It names only entries of the current directory, and an entry of another type is removed before its
//! name is used. No other process writes to the tree, so every parent in a path is a real directory inside of it.

use std::{
    collections::HashSet,
    ffi::OsStr,
    fs::{self, File, Metadata},
    io,
    os::{
        fd::OwnedFd,
        unix::{
            ffi::OsStrExt,
            fs::{MetadataExt, symlink},
        },
    },
    path::{Path, PathBuf},
};

use rustix::fs::{CWD, FileType, Mode};

use super::{
    channel::Channel,
    error::{TransferError, at},
    hasher::Hasher,
    message::{BLOCK_SIZE, Budget, DEPTH_LIMIT, Inventory, Update},
    tree::{next_block, read_block, write_attributes, write_block},
};
use crate::files::root::{join, open_below};

/// A transfer leaves this much disk space free, or 5% of a small disk, so that the node's other containers keep working.
const RESERVED_BYTES: u64 = 256 << 20;

/// Uses the sender's key for the digests. In a live pass, the sender waits to learn that.
pub(crate) fn accept_key(
    channel: &mut Channel,
    key: [u8; 16],
    is_final: bool,
) -> Result<(), TransferError> {
    channel.hasher = Hasher::keyed(key);
    if is_final {
        return Ok(());
    }
    channel.send(&Inventory::Keyed)
}

/// Makes the private directory `root` a copy of the sender's, and flushes it. `root` may hold the result of an earlier pass, even
/// of an interrupted one.
pub(crate) fn receive(
    channel: &mut Channel,
    root: &Path,
    is_final: bool,
) -> Result<(), TransferError> {
    let directory = receive_unflushed(channel, root, is_final, None)?;
    rustix::fs::syncfs(directory).map_err(at(root))
}

/// Like a final [`receive`], if `root` is the unchanged result of the live pass `baseline`.
pub(crate) fn receive_changes(
    channel: &mut Channel,
    root: &Path,
    baseline: u64,
) -> Result<(), TransferError> {
    let directory = receive_unflushed(channel, root, true, Some(baseline))?;
    rustix::fs::syncfs(directory).map_err(at(root))
}

/// Returns `root`, opened before any write, because `syncfs` reports only the errors since then.
pub(super) fn receive_unflushed(
    channel: &mut Channel,
    root: &Path,
    is_final: bool,
    baseline: Option<u64>,
) -> Result<OwnedFd, TransferError> {
    let mut is_partial = false;
    if let Some(id) = baseline {
        channel.send(&Inventory::Holds(id))?;
        channel.flush()?;
        is_partial = channel.receive()?;
    }
    let mut receiver = Receiver {
        channel,
        root,
        directory: File::open(root).map_err(at(root))?.into(),
        is_final,
        is_partial,
    };

    if is_partial {
        receiver.list_outdated()?;
    } else {
        receiver.list(&[], &mut Vec::new())?;
    }
    receiver.channel.send(&Inventory::End)?;
    receiver.channel.flush()?;

    receiver.entries(root, 0)?;
    Ok(receiver.directory)
}

struct Receiver<'a> {
    channel: &'a mut Channel,
    root: &'a Path,
    directory: OwnedFd,
    is_final: bool,
    /// The sender omits unchanged entries.
    is_partial: bool,
}

impl Receiver<'_> {
    /// Sends the inventory of the directory at `relative`.
    ///
    /// Keeps only directories and one name of each regular file; the sender recreates the rest. Otherwise, a write to one name
    /// could change another that is no longer linked to it on the sender.
    fn list(&mut self, relative: &[u8], block: &mut Vec<u8>) -> Result<(), TransferError> {
        let directory = self.root.join(OsStr::from_bytes(relative));
        let mut paths = children(&directory).map_err(at(&directory))?;
        // The last name of an inode is kept, and the sender sends the data under the first in ascending order.
        paths.sort_unstable_by(|a, b| b.cmp(a));
        for path in paths {
            let relative = join(relative, path.file_name().unwrap_or_default().as_bytes());
            self.list_entry(relative, block)?;
        }
        Ok(())
    }

    /// Sends the inventory of the files that the sender names.
    fn list_outdated(&mut self) -> Result<(), TransferError> {
        let (mut paths, mut budget) = (Vec::new(), Budget::default());
        while let Some(path) = self.channel.receive::<Option<Vec<u8>>>()? {
            budget.add_entry(&path)?;
            paths.push(path);
        }

        let mut block = Vec::new();
        for path in paths.into_iter().rev() {
            let outside = |_| TransferError::Protocol("a change of an unknown file");
            open_below(&self.directory, &path).map_err(outside)?;
            self.list_entry(path, &mut block)?;
        }
        Ok(())
    }

    fn list_entry(&mut self, relative: Vec<u8>, block: &mut Vec<u8>) -> Result<(), TransferError> {
        let path = self.root.join(OsStr::from_bytes(&relative));
        let metadata = fs::symlink_metadata(&path).map_err(at(&path))?;
        if metadata.is_dir() {
            self.list(&relative, block)?;
        } else if metadata.is_file() && metadata.nlink() == 1 {
            self.channel.send(&Inventory::File(relative))?;
            let file = File::open(&path).map_err(at(&path))?;
            let mut from = 0;
            while let Some(offset) = next_block(&file, from).map_err(at(&path))? {
                read_block(&file, offset, metadata.len(), block).map_err(at(&path))?;
                let digest = self.channel.hasher.digest(block);
                self.channel.send(&Inventory::Block { offset, digest })?;
                from = offset + BLOCK_SIZE;
            }
        } else {
            fs::remove_file(&path).map_err(at(&path))?;
        }
        Ok(())
    }

    /// Receives the entries and attributes of `directory`. A complete pass removes all other entries.
    fn entries(&mut self, directory: &Path, depth: usize) -> Result<(), TransferError> {
        if depth > DEPTH_LIMIT {
            return Err(TransferError::Protocol("too many nested directories"));
        }
        let mut received = HashSet::new();
        let attributes = loop {
            self.check_space()?;
            let path = match self.channel.receive::<Update>()? {
                Update::Leave(attributes) => break attributes,
                update => self.entry(directory, update, depth)?,
            };
            received.insert(path);
        };
        if !self.is_partial {
            for path in children(directory).map_err(at(directory))? {
                if !received.contains(&path) {
                    remove_unless(&path, |_| false).map_err(at(&path))?;
                }
            }
        }
        write_attributes(directory, FileType::Directory, &attributes).map_err(at(directory))
    }

    /// Creates or updates the entry that `update` begins, and returns its path.
    fn entry(
        &mut self,
        directory: &Path,
        update: Update,
        depth: usize,
    ) -> Result<PathBuf, TransferError> {
        match update {
            Update::Enter { name } => {
                let path = prepare(directory, &name, Metadata::is_dir)?;
                fs::create_dir_all(&path).map_err(at(&path))?;
                self.entries(&path, depth + 1)?;
                Ok(path)
            }
            Update::File {
                name,
                size,
                is_sparse,
            } => {
                let path = prepare(directory, &name, Metadata::is_file)?;
                self.file(&path, size, is_sparse)?;
                Ok(path)
            }
            Update::HardLink { name, original } => {
                let path = prepare(directory, &name, |_| false)?;
                let outside = |_| TransferError::Protocol("a hard link to an unknown file");
                open_below(&self.directory, &original).map_err(outside)?;
                let original = self.root.join(OsStr::from_bytes(&original));
                fs::hard_link(original, &path).map_err(at(&path))?;
                Ok(path)
            }
            Update::Symlink {
                name,
                target,
                attributes,
            } => {
                let path = prepare(directory, &name, |_| false)?;
                symlink(OsStr::from_bytes(&target), &path).map_err(at(&path))?;
                write_attributes(&path, FileType::Symlink, &attributes).map_err(at(&path))?;
                Ok(path)
            }
            Update::Remove { name } => prepare(directory, &name, |_| false),
            Update::Special {
                name,
                device,
                attributes,
            } => {
                let path = prepare(directory, &name, |_| false)?;
                // The kernel refuses to create directories and symbolic links this way.
                let kind = FileType::from_raw_mode(attributes.mode);
                rustix::fs::mknodat(CWD, &path, kind, Mode::empty(), device).map_err(at(&path))?;
                write_attributes(&path, kind, &attributes).map_err(at(&path))?;
                Ok(path)
            }
            Update::Leave(_) | Update::Block { .. } | Update::Unchanged | Update::Close(_) => {
                Err(TransferError::Protocol("a block outside of a file"))
            }
        }
    }

    /// Receives the blocks and attributes of a regular file.
    fn file(&mut self, path: &Path, size: u64, is_sparse: bool) -> Result<(), TransferError> {
        let mut options = File::options();
        let file = options.write(true).create(true).truncate(false).open(path);
        let file = file.map_err(at(path))?;
        file.set_len(size).map_err(at(path))?;
        let hasher = self.channel.hasher.clone();
        loop {
            let (offset, digest) = match self.channel.receive::<Update>()? {
                Update::Block { offset, digest } => (offset, digest),
                Update::Unchanged => continue,
                Update::Close(attributes) => {
                    let kind = FileType::RegularFile;
                    return write_attributes(path, kind, &attributes).map_err(at(path));
                }
                _ => return Err(TransferError::Protocol("an incomplete file")),
            };
            self.check_space()?;
            let block = self.channel.receive_bytes()?;
            if offset >= size || block.len() as u64 > size - offset {
                return Err(TransferError::Protocol(
                    "a block beyond the end of its file",
                ));
            }
            if (self.is_final || digest.is_some()) && digest != Some(hasher.digest(block)) {
                return Err(TransferError::Corrupt(path.to_owned()));
            }
            write_block(&file, offset, block, is_sparse).map_err(at(path))?;
            if block.len() as u64 == BLOCK_SIZE {
                // The disk works while the next blocks arrive.
                shoal_fs::start_writeback(&file);
            }
        }
    }

    fn check_space(&self) -> Result<(), TransferError> {
        let disk = rustix::fs::fstatvfs(&self.directory).map_err(at(self.root))?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        if bytes(disk.f_bavail) < RESERVED_BYTES.min(bytes(disk.f_blocks) / 20) {
            return Err(TransferError::DiskFull);
        }
        Ok(())
    }
}

/// Validates `name` and returns its path. Removes an existing entry, unless `is_reusable` accepts it.
fn prepare(
    directory: &Path,
    name: &[u8],
    is_reusable: fn(&Metadata) -> bool,
) -> Result<PathBuf, TransferError> {
    if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') {
        return Err(TransferError::Protocol("an invalid file name"));
    }
    let path = directory.join(OsStr::from_bytes(name));
    remove_unless(&path, is_reusable).map_err(at(&path))?;
    Ok(path)
}

fn remove_unless(path: &Path, is_kept: fn(&Metadata) -> bool) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(found) if is_kept(&found) => Ok(()),
        Ok(_) => shoal_runtime::remove_tree(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?;
    entries.map(|entry| Ok(entry?.path())).collect()
}

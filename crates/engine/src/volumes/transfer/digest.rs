//! Computes one digest of a tree that does not change, so that two nodes can compare their copies.

use std::{
    fs::File,
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::Path,
};

use rustix::fs::{self, OFlags};
use shoal_image::{Digest, Hasher};
use tokio_util::sync::CancellationToken;

use super::{
    message::{BLOCK_SIZE, DEPTH_LIMIT},
    send::Entry,
    tree::{next_block, read_block},
};
use crate::files::root::{names, reopen};

/// Covers names, contents, owners, modes and extended attributes. It omits times and holes, which
/// `btrfs receive` does not always reproduce.
pub(crate) fn digest(root: &Path, cancelled: &CancellationToken) -> io::Result<Digest> {
    let mut walk = Walk {
        hasher: Hasher::default(),
        block: Vec::new(),
        zeros: vec![0; usize::try_from(BLOCK_SIZE).map_err(io::Error::other)?],
        cancelled,
    };
    walk.directory(&File::open(root)?.into(), 0)?;
    Ok(walk.hasher.finish())
}

struct Walk<'a> {
    hasher: Hasher,
    block: Vec<u8>,
    zeros: Vec<u8>,
    cancelled: &'a CancellationToken,
}

impl Walk<'_> {
    fn directory(&mut self, directory: &OwnedFd, depth: usize) -> io::Result<()> {
        if depth > DEPTH_LIMIT {
            return Err(io::Error::other("the directories are nested too deeply"));
        }

        for name in names(directory)? {
            let entry = Entry::open(directory, &name)?;
            let (found, metadata) = (entry.found, entry.metadata);
            let extended = entry.attributes.extended;
            let inode = (
                metadata.mode(),
                metadata.uid(),
                metadata.gid(),
                metadata.rdev(),
            );
            self.hasher
                .update(&serde_json::to_vec(&(depth, name, inode, extended))?);

            if metadata.is_dir() {
                self.directory(&found, depth + 1)?;
            } else if metadata.is_symlink() {
                let target = fs::readlinkat(&found, "", Vec::new())?;
                self.hasher.update(target.as_bytes_with_nul());
            } else if metadata.is_file() {
                self.file(&reopen(&found, OFlags::RDONLY)?.into(), metadata.len())?;
            }
        }
        Ok(())
    }

    fn file(&mut self, file: &File, size: u64) -> io::Result<()> {
        self.hasher.update(&size.to_be_bytes());

        let mut from = 0;
        while let Some(offset) = next_block(file, from)? {
            if self.cancelled.is_cancelled() {
                return Err(io::ErrorKind::Interrupted.into());
            }

            read_block(file, offset, size, &mut self.block)?;
            if !self.zeros.starts_with(&self.block) {
                self.hasher.update(&offset.to_be_bytes());
                self.hasher.update(&self.block);
            }
            from = offset + BLOCK_SIZE;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn a_digest_covers_contents_but_not_holes() {
        let root = tempfile::tempdir().unwrap();
        let current = || digest(root.path(), &CancellationToken::new()).unwrap();
        let file = File::create(root.path().join("file")).unwrap();
        file.set_len(3 * BLOCK_SIZE).unwrap();
        let sparse = current();

        file.write_all_at(&[0; 100], BLOCK_SIZE).unwrap();
        assert_eq!(current(), sparse);
        file.write_all_at(&[1], BLOCK_SIZE).unwrap();
        assert_ne!(current(), sparse);
    }
}

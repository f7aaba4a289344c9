//! Computes the sender's digests while it waits for the receiver's, so that both nodes read their copies at the same time.

use std::{
    collections::HashMap,
    fs::{File, Metadata},
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    sync::atomic::{AtomicBool, Ordering},
};

use rustix::fs::OFlags;

use super::{
    hasher::Hasher,
    message::{BLOCK_SIZE, DEPTH_LIMIT, Digests},
    tree::{next_block, read_block},
};
use crate::files::root::{names, open_below, reopen};

/// The maximum number of digests. The sender computes the others when it reaches their blocks.
const DIGEST_LIMIT: usize = 1 << 18;

/// The device, inode, size and change time of a file. A write changes it.
pub(crate) type Version = (u64, u64, u64, i64, i64);

pub(crate) fn version(of: &Metadata) -> Version {
    (of.dev(), of.ino(), of.len(), of.ctime(), of.ctime_nsec())
}

/// The digests of some blocks of a tree.
#[derive(Default)]
pub(super) struct Lookahead {
    files: HashMap<Version, Digests>,
    count: usize,
    block: Vec<u8>,
    hasher: Hasher,
}

impl Lookahead {
    pub(super) fn new(hasher: Hasher) -> Self {
        Self {
            hasher,
            ..Self::default()
        }
    }

    /// Reads the files below `directory` until `stop` is set.
    pub(super) fn read(
        &mut self,
        directory: &OwnedFd,
        depth: usize,
        stop: &AtomicBool,
    ) -> io::Result<()> {
        self.read_paths(directory, &names(directory)?, depth, stop)
    }

    /// Like [`Self::read`], for only these paths.
    pub(super) fn read_paths(
        &mut self,
        directory: &OwnedFd,
        paths: &[Vec<u8>],
        depth: usize,
        stop: &AtomicBool,
    ) -> io::Result<()> {
        for path in paths {
            if self.is_done(stop) {
                break;
            }
            let found = File::from(open_below(directory, path)?);
            let (metadata, found) = (found.metadata()?, OwnedFd::from(found));
            if metadata.is_dir() && depth < DEPTH_LIMIT {
                self.read(&found, depth + 1, stop)?;
            } else if metadata.is_file() && !self.files.contains_key(&version(&metadata)) {
                let file = File::from(reopen(&found, OFlags::RDONLY | OFlags::NOATIME)?);
                self.read_file(&file, &metadata, stop)?;
            }
        }
        Ok(())
    }

    fn read_file(&mut self, file: &File, metadata: &Metadata, stop: &AtomicBool) -> io::Result<()> {
        let mut from = 0;
        while !self.is_done(stop)
            && let Some(offset) = next_block(file, from)?
        {
            read_block(file, offset, metadata.len(), &mut self.block)?;
            let digests = self.files.entry(version(metadata)).or_default();
            digests.insert(offset, self.hasher.digest(&self.block));
            self.count += 1;
            from = offset + BLOCK_SIZE;
        }
        Ok(())
    }

    fn is_done(&self, stop: &AtomicBool) -> bool {
        self.count >= DIGEST_LIMIT || stop.load(Ordering::Relaxed)
    }

    /// Returns the digests of a file, unless it has changed since they were computed.
    pub(super) fn take(&mut self, metadata: &Metadata) -> Digests {
        self.files.remove(&version(metadata)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use shoal_image::Digest;

    use super::*;
    use crate::files::root::open;

    #[test]
    fn digests_are_known_only_for_unchanged_files() {
        let root = tempfile::tempdir().unwrap();
        let [kept, changed] = ["a/kept", "changed"].map(|name| root.path().join(name));
        fs::create_dir(root.path().join("a")).unwrap();
        for path in [&kept, &changed] {
            fs::write(path, "old").unwrap();
        }
        let (mut lookahead, stop) = (Lookahead::default(), AtomicBool::new(false));
        let directory = open(root.path()).unwrap();
        lookahead.read(&directory, 0, &stop).unwrap();
        fs::write(&changed, "newer").unwrap();
        let digests = [kept, changed].map(|path| lookahead.take(&fs::metadata(path).unwrap()));
        let expected = Digests::from([(0, Digest::of(b"old"))]);
        assert_eq!(digests, [expected, Digests::new()]);
    }
}

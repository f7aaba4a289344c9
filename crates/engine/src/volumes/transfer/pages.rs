//! Remembers the content of the large files that a live pass has sent.
//!
//! A database changes a few pages in most blocks of its files. With these digests, the final pass
//! sends only those pages, and the receiver need not read its copy.

use std::{
    collections::HashMap, fs::File, io, num::NonZero, ops::Range, os::unix::fs::FileExt as _,
    panic::resume_unwind, thread,
};

use super::{
    hasher::{Gmac, Tag},
    message::BLOCK_SIZE,
    tree::next_block,
};

const PAGE_SIZE: usize = 64 << 10;
/// Enough for 128 GiB of files, in 48 MiB of memory. Other files are compared by both sides.
const PAGE_LIMIT: usize = 1 << 21;
const THREAD_LIMIT: usize = 4;

/// The offset and digest of each page that the receiver has, in ascending order.
pub(super) type FilePages = Vec<(u64, Tag)>;

#[derive(Debug)]
pub(super) struct Pages {
    key: Gmac,
    files: HashMap<Vec<u8>, FilePages>,
    count: usize,
}

impl Pages {
    pub(super) fn new() -> Self {
        Self {
            key: Gmac::new(rand::random()),
            files: HashMap::new(),
            count: 0,
        }
    }

    /// Adds a block that the receiver now has. Returns `None` at the limit.
    pub(super) fn add_block(
        &self,
        mut pages: FilePages,
        offset: u64,
        block: &[u8],
    ) -> Option<FilePages> {
        let tags = block.chunks(PAGE_SIZE).map(|page| self.key.tag(page));
        pages.extend((offset..).step_by(PAGE_SIZE).zip(tags));
        (self.count + pages.len() <= PAGE_LIMIT).then_some(pages)
    }

    /// `pages` must cover all data of the receiver's file, which must have no other name.
    pub(super) fn insert(&mut self, path: &[u8], mut pages: FilePages) {
        pages.shrink_to_fit();
        self.count += pages.len();
        self.files.insert(path.to_vec(), pages);
    }

    pub(super) fn of(&self, path: &[u8]) -> Option<Comparison<'_>> {
        let (key, known) = (&self.key, self.files.get(path)?);
        Some(Comparison { key, known })
    }
}

/// Compares a file with the receiver's copy.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    key: &'a Gmac,
    known: &'a FilePages,
}

impl Comparison<'_> {
    /// Returns the offsets of the blocks that have data on either side.
    pub(super) fn blocks(self, file: &File, size: u64) -> io::Result<Vec<u64>> {
        let theirs = self.known.iter().map(|(offset, _)| *offset);
        let mut blocks: Vec<u64> = theirs.filter(|at| at % BLOCK_SIZE == 0).collect();
        let mut from = 0;
        while let Some(offset) = next_block(file, from)?.filter(|offset| *offset < size) {
            blocks.push(offset);
            from = offset + BLOCK_SIZE;
        }

        blocks.retain(|offset| *offset < size);
        blocks.sort_unstable();
        blocks.dedup();
        Ok(blocks)
    }

    /// Returns the parts of `blocks` that differ. The file's writers are waiting, so several
    /// threads read it.
    pub(super) fn differences(
        self,
        file: &File,
        size: u64,
        blocks: &[u64],
    ) -> io::Result<Vec<Range<u64>>> {
        let threads = thread::available_parallelism().map_or(1, NonZero::get);
        let shares = blocks.chunks(blocks.len().div_ceil(threads.min(THREAD_LIMIT)));
        thread::scope(|scope| {
            let read = |share| scope.spawn(move || self.read(file, size, share));
            let readers: Vec<_> = shares.map(read).collect();

            let mut changed = Vec::new();
            for reader in readers {
                changed.extend(reader.join().unwrap_or_else(|panic| resume_unwind(panic))?);
            }
            Ok(changed)
        })
    }

    fn read(self, file: &File, size: u64, blocks: &[u64]) -> io::Result<Vec<Range<u64>>> {
        let (mut buffer, mut changed) = (vec![0; PAGE_SIZE], Vec::<Range<u64>>::new());
        for &block in blocks {
            for start in (block..size.min(block + BLOCK_SIZE)).step_by(PAGE_SIZE) {
                let left = usize::try_from(size - start).unwrap_or(PAGE_SIZE);
                let page = &mut buffer[..left.min(PAGE_SIZE)];
                file.read_exact_at(page, start)?;
                let known = self.known.binary_search_by_key(&start, |(at, _)| *at);
                if known.is_ok_and(|index| self.known[index].1 == self.key.tag(page)) {
                    continue;
                }

                let end = start + page.len() as u64;
                match changed.last_mut() {
                    Some(last) if last.end == start && start != block => last.end = end,
                    _ => changed.push(start..end),
                }
            }
        }
        Ok(changed)
    }
}

//! Interns the paths of a bundle. A build context may have millions, so each takes only about 24 bytes plus its base name.

use std::hash::BuildHasher as _;

use foldhash::fast::RandomState;

/// The number of a path. Numbers are consecutive from [`ROOT`].
pub(super) type PathId = u32;

/// Also ends lists and marks free slots: the root is in no directory.
pub(super) const ROOT: PathId = 0;

pub(super) struct Paths {
    /// The base names of all paths, concatenated.
    names: Vec<u8>,
    entries: Vec<Entry>,
    /// A hash table with linear probing, by parent and name. Its length is a power of two, and it is never more than half full.
    slots: Vec<PathId>,
    hasher: RandomState,
}

#[derive(Default)]
struct Entry {
    parent: PathId,
    /// Where its name ends in `names`. It begins where that of the previous entry ends.
    name_end: u32,
    last_child: PathId,
    previous_sibling: PathId,
}

impl Paths {
    pub(super) fn new() -> Self {
        Self {
            names: Vec::new(),
            entries: vec![Entry::default()],
            slots: vec![ROOT; 8],
            hasher: RandomState::default(),
        }
    }

    /// Returns the base name of a path other than the root.
    pub(super) fn name(&self, id: PathId) -> &[u8] {
        let end = |id: PathId| self.entries[id as usize].name_end as usize;
        &self.names[end(id - 1)..end(id)]
    }

    /// The slot that holds this path, or the free one where it belongs.
    fn slot(&self, parent: PathId, name: &[u8]) -> usize {
        let mask = self.slots.len() - 1;
        #[expect(
            clippy::cast_possible_truncation,
            reason = "only the low bits are used"
        )]
        let mut slot = self.hasher.hash_one((parent, name)) as usize & mask;
        loop {
            let id = self.slots[slot];
            if id == ROOT || self.entries[id as usize].parent == parent && self.name(id) == name {
                return slot;
            }
            slot = (slot + 1) & mask;
        }
    }

    pub(super) fn child(&self, parent: PathId, name: &[u8]) -> Option<PathId> {
        Some(self.slots[self.slot(parent, name)]).filter(|id| *id != ROOT)
    }

    /// Returns the entries of a directory, newest first.
    pub(super) fn children(&self, parent: PathId) -> impl Iterator<Item = PathId> {
        let last = self.entries[parent as usize].last_child;
        std::iter::successors(Some(last), |id| {
            Some(self.entries[*id as usize].previous_sibling)
        })
        .take_while(|id| *id != ROOT)
    }

    /// Adds a path that has no number yet.
    pub(super) fn add(&mut self, parent: PathId, name: &[u8]) -> PathId {
        let small = |count: usize| u32::try_from(count).expect("the size of a bundle is limited");
        let id = small(self.entries.len());
        self.names.extend_from_slice(name);
        let previous_sibling = std::mem::replace(&mut self.entries[parent as usize].last_child, id);
        self.entries.push(Entry {
            parent,
            name_end: small(self.names.len()),
            last_child: ROOT,
            previous_sibling,
        });
        let mut first = id;
        if self.entries.len() * 2 > self.slots.len() {
            self.slots = vec![ROOT; self.slots.len() * 2];
            first = 1;
        }
        for id in first..=id {
            let slot = self.slot(self.entries[id as usize].parent, self.name(id));
            self.slots[slot] = id;
        }
        id
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_is_found_as_the_table_grows() {
        let mut paths = Paths::new();
        let name = |number: u32| number.to_string().into_bytes();
        // Path `n` is in directory `(n - 1) / 10`, and names repeat between directories.
        for id in 1..1000 {
            assert_eq!(paths.add((id - 1) / 10, &name(id % 10)), id);
        }
        for id in 1..1000 {
            assert_eq!(paths.child((id - 1) / 10, &name(id % 10)), Some(id));
        }
        assert_eq!(paths.child(ROOT, b"none"), None);
        assert!(paths.children(1).eq((11..=20).rev()));
    }
}

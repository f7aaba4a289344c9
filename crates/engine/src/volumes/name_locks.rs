//! A blocking lock for each volume name, so that a slow plugin delays only the operations on its own volumes.

use std::collections::BTreeSet;

use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
pub(super) struct NameLocks {
    locked: Mutex<BTreeSet<String>>,
    released: Condvar,
}

pub(super) struct NameGuard<'a> {
    locks: &'a NameLocks,
    name: &'a str,
}

impl NameLocks {
    pub(super) fn lock<'a>(&'a self, name: &'a str) -> NameGuard<'a> {
        let mut locked = self.locked.lock();
        while !locked.insert(name.to_owned()) {
            self.released.wait(&mut locked);
        }
        NameGuard { locks: self, name }
    }
}

impl Drop for NameGuard<'_> {
    fn drop(&mut self) {
        self.locks.locked.lock().remove(self.name);
        self.locks.released.notify_all();
    }
}

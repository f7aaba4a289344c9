//! Per-digest locks, and pins that protect content from the sweep.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OwnedMutexGuard;

use crate::digest::Digest;

/// One lock per digest, so that concurrent operations do the same work only once.
#[derive(Default)]
pub(crate) struct KeyedLocks(Mutex<HashMap<Digest, Weak<tokio::sync::Mutex<()>>>>);

impl KeyedLocks {
    pub(crate) async fn acquire(&self, key: &Digest) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut map = self.0.lock();
            if let Some(mutex) = map.get(key).and_then(Weak::upgrade) {
                mutex
            } else {
                map.retain(|_, mutex| mutex.strong_count() > 0);
                let mutex = Arc::new(tokio::sync::Mutex::new(()));
                map.insert(key.clone(), Arc::downgrade(&mutex));
                mutex
            }
        };
        mutex.lock_owned().await
    }

    /// Whether no operation holds or waits for `key`.
    pub(crate) fn is_free(&self, key: &Digest) -> bool {
        self.0
            .lock()
            .get(key)
            .is_none_or(|mutex| mutex.strong_count() == 0)
    }
}

/// Digests that a running operation needs although no image names them yet.
#[derive(Default)]
pub(crate) struct Pins(Mutex<HashMap<Digest, usize>>);

impl Pins {
    /// Locks the pins, so that an unpinned digest stays unpinned.
    pub(crate) fn freeze(&self) -> MutexGuard<'_, HashMap<Digest, usize>> {
        self.0.lock()
    }
}

/// Pins of one operation, released when it is dropped.
pub(crate) struct PinSet {
    pins: Arc<Pins>,
    held: Mutex<Vec<Digest>>,
}

impl PinSet {
    pub(crate) fn new(pins: &Arc<Pins>) -> Self {
        Self {
            pins: Arc::clone(pins),
            held: Mutex::default(),
        }
    }

    /// Pins a digest. Content that a later lookup finds is then safe from the sweep.
    pub(crate) fn add(&self, digest: &Digest) {
        *self.pins.freeze().entry(digest.clone()).or_insert(0) += 1;
        self.held.lock().push(digest.clone());
    }

    /// Releases all pins. More may be added afterwards.
    pub(crate) fn release(&self) {
        let mut pins = self.pins.freeze();
        for digest in self.held.lock().drain(..) {
            if let Some(count) = pins.get_mut(&digest) {
                *count -= 1;
                if *count == 0 {
                    pins.remove(&digest);
                }
            }
        }
    }
}

impl Drop for PinSet {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blob_stays_pinned_until_its_last_user_releases_it() {
        let pins = Arc::new(Pins::default());
        let digest = Digest::of(b"x");
        let (a, b) = (PinSet::new(&pins), PinSet::new(&pins));
        a.add(&digest);
        b.add(&digest);
        drop(a);
        assert!(pins.freeze().contains_key(&digest));
        drop(b);
        assert!(pins.freeze().is_empty());
    }
}

//! Asynchronous locks that exist only while they are in use.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

#[derive(Default)]
pub(crate) struct NameLocks(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl NameLocks {
    /// Locks the names in their order, which rules out a deadlock.
    pub(crate) async fn lock(&self, names: &BTreeSet<String>) -> Vec<OwnedMutexGuard<()>> {
        self.0.lock().retain(|_, lock| Arc::strong_count(lock) > 1);

        let mut guards = Vec::new();
        for name in names {
            let lock = self.0.lock().entry(name.clone()).or_default().clone();
            guards.push(lock.lock_owned().await);
        }
        guards
    }
}

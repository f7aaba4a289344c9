//! Caches the directories that clients have sent, so that the next build transfers only the changed files.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use shoal_engine::Tree;
use tokio::time;

use crate::messages::Stat;

/// How long a directory is cached after a build.
const TTL: Duration = Duration::from_mins(10);
/// The maximum number of directories in the cache.
const ENTRIES_MAX: usize = 16;
/// The maximum number of files in the cache. Each file takes about 500 bytes of memory. The newest directory may exceed this
/// limit.
const FILES_MAX: usize = 50_000;
/// The maximum number of spool files for one directory. Each transfer with changes adds one. At the limit, the client sends
/// everything again and the old files are freed.
const GENERATIONS_MAX: u32 = 16;
/// The minimum age of a file, in nanoseconds, for its timestamp to be trusted. A newer file could change again without getting
/// a new timestamp.
const MIN_AGE: u128 = 2_000_000_000;
const SECOND: i64 = 1_000_000_000;

pub(super) struct CachedContext {
    pub(super) tree: Arc<Tree>,
    /// The stamps of the files that can be reused.
    stamps: HashSet<Stamp>,
    /// The number of files.
    count: usize,
    generation: u32,
}

/// A hash of a file's path and metadata. The hash key is secret from clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Stamp(u64);

impl Stamp {
    /// Returns `None` if the metadata cannot distinguish this version of the file from a later one.
    pub(super) fn of(stat: &Stat, now: SystemTime) -> Option<Self> {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let now = now
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos();
        let age = now.saturating_sub(u128::try_from(stat.modified).unwrap_or(u128::MAX));
        // Do not trust a timestamp without fractional seconds, because archives and tools may set the same timestamp on every
        // version of a file.
        let is_certain = stat.version != 0 || stat.modified % SECOND != 0 && age > MIN_AGE;
        let metadata = (
            &stat.path,
            stat.mode,
            stat.size,
            stat.modified,
            stat.version,
        );
        is_certain.then(|| Self(KEY.hash_one(metadata)))
    }
}

/// The regular files that a client has listed.
#[derive(Default)]
pub(super) struct Listing {
    /// The stamps of the files that were received completely.
    pub(super) stamps: HashSet<Stamp>,
    pub(super) count: usize,
    /// The number of files that were transferred.
    pub(super) sent: usize,
}

impl CachedContext {
    pub(super) fn new(tree: Arc<Tree>, listing: Listing, previous: Option<&Self>) -> Self {
        let generation = previous.map_or(0, |previous| {
            let is_same = listing.count > 0 && listing.sent == 0;
            previous.generation + u32::from(!is_same)
        });
        Self {
            tree,
            stamps: listing.stamps,
            count: listing.count,
            generation,
        }
    }

    pub(super) fn has(&self, stamp: Stamp) -> bool {
        self.stamps.contains(&stamp)
    }
}

/// The cached directories with their keys, oldest first.
type Entries = Vec<(String, Arc<CachedContext>)>;

/// The cached directories. Each key identifies the client, the directory and the selected paths.
#[derive(Clone, Default)]
pub(super) struct ContextCache(Arc<Mutex<Entries>>);

impl ContextCache {
    pub(super) fn get(&self, name: &str) -> Option<Arc<CachedContext>> {
        let all = self.0.lock();
        let (_, cached) = all.iter().find(|(cached, _)| cached == name)?;
        Some(cached.clone()).filter(|cached| cached.generation < GENERATIONS_MAX)
    }

    pub(super) fn insert(&self, name: String, cached: Arc<CachedContext>) {
        let mut all = self.0.lock();
        let previous = all.iter().position(|(other, _)| *other == name);
        if let Some(previous) = previous.map(|at| all.remove(at)) {
            // Drop the old entry on another thread, because freeing many files is slow and the build need not wait for it.
            tokio::task::spawn_blocking(move || drop(previous));
        }
        all.push((name, cached.clone()));
        let files = |all: &Entries| all.iter().map(|(_, cached)| cached.count).sum::<usize>();
        while all.len() > ENTRIES_MAX || all.len() > 1 && files(&all) > FILES_MAX {
            all.remove(0);
        }
        drop(all);
        let (contexts, cached) = (self.clone(), Arc::downgrade(&cached));
        tokio::spawn(async move {
            time::sleep(TTL).await;
            let is_expired = |other: &Arc<CachedContext>| Arc::as_ptr(other) == cached.as_ptr();
            contexts.0.lock().retain(|(_, other)| !is_expired(other));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_changes_whenever_the_file_may_have() {
        let stamp = |path: &str, size: i64, modified: i64| {
            let stat = Stat {
                path: path.into(),
                size,
                modified,
                ..Stat::default()
            };
            Stamp::of(&stat, UNIX_EPOCH + Duration::from_secs(10))
        };
        let cached = stamp("a", 3, 7).unwrap();
        assert_eq!(stamp("a", 3, 7), Some(cached));
        for other in [stamp("b", 3, 7), stamp("a", 4, 7), stamp("a", 3, 8)] {
            assert_ne!(other.unwrap(), cached);
        }
        assert_eq!(stamp("whole second", 3, SECOND), None);
        assert_eq!(stamp("just changed", 3, 9 * SECOND + 1), None);
    }

    #[tokio::test]
    async fn old_entries_and_generations_are_evicted() {
        let contexts = ContextCache::default();
        let tree = Arc::new(Tree::nothing());
        for number in 0..ENTRIES_MAX + 2 {
            let cached = CachedContext::new(tree.clone(), Listing::default(), None);
            contexts.insert(number.to_string(), Arc::new(cached));
        }
        assert!(contexts.get("1").is_none() && contexts.get("2").is_some());
        let mut last = contexts.get("5").unwrap();
        for _ in 0..GENERATIONS_MAX {
            last = Arc::new(CachedContext::new(
                tree.clone(),
                Listing::default(),
                Some(&last),
            ));
        }
        contexts.insert("5".to_owned(), last);
        assert!(
            contexts.get("5").is_none(),
            "the client must send everything again"
        );
    }
}

//! Directories of clients as their latest builds have had them: what has not changed since is not sent again.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::{Mutex, MutexGuard};
use shoal_engine::Tree;
use tokio::time;

use super::messages::Stat;

/// How long a directory is remembered after a build.
const KEPT: Duration = Duration::from_mins(10);
/// How many are.
const MOST: usize = 16;
/// And how many files, each of some 500 bytes of memory. The latest directory may have more.
const FILES: usize = 50_000;
/// Each build that was sent something adds a file with it. After so many, the client sends everything again, and the old files go.
const GENERATIONS: u32 = 16;
/// A file that was changed so shortly before it was listed may have been changed again without a sign.
const SETTLED: u128 = 2_000_000_000;
const SECOND: i64 = 1_000_000_000;

/// One directory.
pub(super) struct Known {
    pub(super) tree: Arc<Tree>,
    /// Of the files that are certainly the same as long as the same is said of them.
    stamps: HashSet<Stamp>,
    /// Of all its files.
    count: usize,
    generation: u32,
}

/// A hash of all that a client says of a file, its path included, by a key that no client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Stamp(u64);

impl Stamp {
    /// `None`: what is said would not tell a later version of the file from this one.
    pub(super) fn of(stat: &Stat, now: SystemTime) -> Option<Self> {
        static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
        let now = now
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_nanos();
        let age = now.saturating_sub(u128::try_from(stat.modified).unwrap_or(u128::MAX));
        // Archives and tools set times of whole seconds, the same for every version of a file.
        let is_certain = stat.version != 0 || stat.modified % SECOND != 0 && age > SETTLED;
        let said = (
            &stat.path,
            stat.mode,
            stat.size,
            stat.modified,
            stat.version,
        );
        is_certain.then(|| Self(KEY.hash_one(said)))
    }
}

/// The regular files that a client has listed.
#[derive(Default)]
pub(super) struct Listed {
    /// Of those that are here whole.
    pub(super) stamps: HashSet<Stamp>,
    pub(super) count: usize,
    /// How many of them were sent.
    pub(super) sent: usize,
}

impl Known {
    pub(super) fn new(tree: Arc<Tree>, listed: Listed, earlier: Option<&Self>) -> Self {
        let generation = earlier.map_or(0, |earlier| {
            let is_same = listed.count > 0 && listed.sent == 0;
            earlier.generation + u32::from(!is_same)
        });
        Self {
            tree,
            stamps: listed.stamps,
            count: listed.count,
            generation,
        }
    }

    pub(super) fn has(&self, stamp: Stamp) -> bool {
        self.stamps.contains(&stamp)
    }
}

/// The latest is the last.
type All = Vec<(String, Arc<Known>)>;

/// By the client's name for a directory.
#[derive(Clone, Default)]
pub(super) struct Contexts(Arc<Mutex<All>>);

impl Contexts {
    fn all(&self) -> MutexGuard<'_, All> {
        // What is behind it is changed in one go.
        self.0.lock()
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<Known>> {
        let all = self.all();
        let (_, known) = all.iter().find(|(known, _)| known == name)?;
        Some(known.clone()).filter(|known| known.generation < GENERATIONS)
    }

    pub(super) fn keep(&self, name: String, known: Arc<Known>) {
        let mut all = self.all();
        let earlier = all.iter().position(|(other, _)| *other == name);
        if let Some(earlier) = earlier.map(|at| all.remove(at)) {
            // The build need not wait until its many files are freed.
            tokio::task::spawn_blocking(move || drop(earlier));
        }
        all.push((name, known.clone()));
        let files = |all: &All| all.iter().map(|(_, known)| known.count).sum::<usize>();
        while all.len() > MOST || all.len() > 1 && files(&all) > FILES {
            all.remove(0);
        }
        drop(all);
        let (contexts, known) = (self.clone(), Arc::downgrade(&known));
        tokio::spawn(async move {
            time::sleep(KEPT).await;
            let is_it = |other: &Arc<Known>| Arc::as_ptr(other) == known.as_ptr();
            contexts.all().retain(|(_, other)| !is_it(other));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_certainly_the_same_has_the_same_stamp() {
        let stamp = |path: &str, size: i64, modified: i64| {
            let stat = Stat {
                path: path.into(),
                size,
                modified,
                ..Stat::default()
            };
            Stamp::of(&stat, UNIX_EPOCH + Duration::from_secs(10))
        };
        let known = stamp("a", 3, 7).unwrap();
        assert_eq!(stamp("a", 3, 7), Some(known));
        for other in [stamp("b", 3, 7), stamp("a", 4, 7), stamp("a", 3, 8)] {
            assert_ne!(other.unwrap(), known);
        }
        assert_eq!(stamp("whole second", 3, SECOND), None);
        assert_eq!(stamp("just changed", 3, 9 * SECOND + 1), None);
    }

    #[tokio::test]
    async fn the_latest_few_are_kept_and_none_for_ever() {
        let contexts = Contexts::default();
        let tree = Arc::new(Tree::nothing());
        for number in 0..MOST + 2 {
            let known = Known::new(tree.clone(), Listed::default(), None);
            contexts.keep(number.to_string(), Arc::new(known));
        }
        assert!(contexts.get("1").is_none() && contexts.get("2").is_some());
        let mut last = contexts.get("5").unwrap();
        for _ in 0..GENERATIONS {
            last = Arc::new(Known::new(tree.clone(), Listed::default(), Some(&last)));
        }
        contexts.keep("5".to_owned(), last);
        assert!(
            contexts.get("5").is_none(),
            "everything is to be sent again"
        );
    }
}

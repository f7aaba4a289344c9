//! Directories of clients as their latest builds have had them: what has not changed since is not sent again.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use shoal_engine::Tree;
use tokio::time;

use super::messages::Stat;

/// How long a directory is remembered after a build.
const KEPT: Duration = Duration::from_mins(10);
/// How many are.
const MOST: usize = 16;
/// And how many files, each of some 700 bytes of memory. The latest directory may have more.
const FILES: usize = 50_000;
/// Each build that was sent something adds a file with it. After so many, the client sends everything again, and the old files go.
const GENERATIONS: u32 = 16;
/// A file that was changed so shortly before it was listed may have been changed again without a sign.
const SETTLED: u128 = 2_000_000_000;
const SECOND: i64 = 1_000_000_000;

/// One directory.
pub(super) struct Known {
    pub(super) tree: Arc<Tree>,
    /// Files that are certainly the same as long as this is said of them.
    files: HashMap<String, Stat>,
    /// Of all its files.
    count: usize,
    generation: u32,
}

impl Known {
    pub(super) fn new(tree: Arc<Tree>, listed: Vec<Stat>, earlier: Option<&Self>) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default().as_nanos();
        let is_certain = |stat: &Stat| {
            // Archives and tools set times of whole seconds, the same for every version of a file.
            let age = now.saturating_sub(u128::try_from(stat.modified).unwrap_or(u128::MAX));
            stat.modified % SECOND != 0 && age > SETTLED
        };
        // A file that the client could not read comes as an empty one.
        let is_whole = |stat: &Stat| {
            let status = tree.status(stat.path.as_bytes()).ok().flatten();
            status.is_some_and(|status| i64::try_from(status.size) == Ok(stat.size))
        };
        let count = listed.len();
        let generation = earlier.map_or(0, |earlier| {
            let is_same = count > 0 && listed.iter().all(|stat| earlier.has(stat));
            earlier.generation + u32::from(!is_same)
        });
        let certain = listed.into_iter();
        let certain = certain.filter(|stat| is_certain(stat) && is_whole(stat));
        let files = certain.map(|stat| (stat.path.clone(), stat)).collect();
        Self {
            tree,
            files,
            count,
            generation,
        }
    }

    pub(super) fn has(&self, stat: &Stat) -> bool {
        self.files.get(&stat.path) == Some(stat)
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<Known>> {
        let all = self.all();
        let (_, known) = all.iter().find(|(known, _)| known == name)?;
        Some(known.clone()).filter(|known| known.generation < GENERATIONS)
    }

    pub(super) fn keep(&self, name: String, known: Arc<Known>) {
        let mut all = self.all();
        all.retain(|(other, _)| *other != name);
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
    use shoal_engine::{Bundle, NewFile};

    use super::*;

    fn stat(path: &str, modified: i64) -> Stat {
        Stat {
            path: path.to_owned(),
            size: 3,
            modified,
            ..Stat::default()
        }
    }

    #[test]
    fn only_what_is_certainly_the_same_counts() {
        let now = i64::try_from(
            SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap()
                .as_nanos(),
        )
        .unwrap();
        let old = now - 10 * SECOND - now % SECOND;
        let listed = vec![
            stat("a", old + 7),
            stat("whole", old),
            stat("new", now + 1),
            stat("short", old + 7),
        ];
        let mut sent = Bundle::new(tempfile::tempfile().unwrap());
        for path in ["a", "whole", "new", "short"] {
            let content = sent.add_file(path.as_bytes(), NewFile::default());
            sent.append(content.unwrap(), &b"xyz"[usize::from(path == "short")..])
                .unwrap();
        }
        let known = Known::new(Arc::new(Tree::bundle(sent)), listed, None);
        assert!(known.has(&stat("a", old + 7)));
        for other in [
            stat("a", old + 8),
            stat("whole", old),
            stat("new", now + 1),
            stat("short", old + 7),
        ] {
            assert!(!known.has(&other), "{other:?}");
        }
        let larger = Stat {
            size: 4,
            ..stat("a", old + 7)
        };
        assert!(!known.has(&larger));
    }

    #[tokio::test]
    async fn the_latest_few_are_kept_and_none_for_ever() {
        let contexts = Contexts::default();
        let tree = Arc::new(Tree::nothing());
        for number in 0..MOST + 2 {
            let known = Known::new(tree.clone(), Vec::new(), None);
            contexts.keep(number.to_string(), Arc::new(known));
        }
        assert!(contexts.get("1").is_none() && contexts.get("2").is_some());
        let mut last = contexts.get("5").unwrap();
        for _ in 0..GENERATIONS {
            last = Arc::new(Known::new(tree.clone(), Vec::new(), Some(&last)));
        }
        contexts.keep("5".to_owned(), last);
        assert!(
            contexts.get("5").is_none(),
            "everything is to be sent again"
        );
    }
}

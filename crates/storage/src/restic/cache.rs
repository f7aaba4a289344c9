//! Remembers the results that save a run of restic, or a key derivation of half a second.
//!
//! A repository has two keys, and restic tries them in any order unless it gets a hint. A wrong
//! hint only costs time.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use shoal_types::wire::backup::{Repository, Target};
use tokio::time::Instant;

/// A backup to one repository shows for this long that the target of the others is writable.
const WRITABLE_FOR: Duration = Duration::from_secs(30);
const MAX_KEYS: usize = 10_000;

pub(super) static CACHE: Mutex<Cache> = Mutex::new(Cache::new());

pub(super) struct Cache {
    /// By the target's address and the repository's path.
    entries: BTreeMap<(String, String), Entry>,
    /// The digest of the target, whose credentials must not outlast the backup.
    last_backup: Option<([u8; 32], Instant)>,
}

#[derive(Default)]
struct Entry {
    key: String,
    has_failed: bool,
    /// The time of the last backup.
    saved_at: Option<Instant>,
}

fn location(repository: &Repository) -> (String, String) {
    (repository.target.address.clone(), repository.path.clone())
}

fn digest(target: &Target) -> [u8; 32] {
    Sha256::digest(serde_json::to_vec(target).expect("a target has only text")).into()
}

impl Cache {
    const fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            last_backup: None,
        }
    }

    /// Returns the start of the ID of the key that the repository's password opens.
    pub(super) fn key(&self, repository: &Repository) -> Option<String> {
        Some(self.entries.get(&location(repository))?.key.clone())
    }

    pub(super) fn set_key(&mut self, repository: &Repository, id: &str) {
        let Some(key) = id
            .get(..8)
            .filter(|key| key.bytes().all(|byte| byte.is_ascii_hexdigit()))
        else {
            return;
        };
        if self.entries.len() >= MAX_KEYS {
            self.entries.pop_first();
        }

        let entry = self.entries.entry(location(repository)).or_default();
        key.clone_into(&mut entry.key);
    }

    /// Records a successful backup, or a failure to write.
    pub(super) fn record(&mut self, repository: &Repository, is_success: bool, now: Instant) {
        self.last_backup = is_success.then(|| (digest(&repository.target), now));
        if let Some(entry) = self.entries.get_mut(&location(repository)) {
            (entry.has_failed, entry.saved_at) = (!is_success, Some(now));
        }
    }

    /// Returns whether the repository is the next in a series of successful backups. A user who
    /// repeats a backup at once may have changed the target, so that is tested again.
    pub(super) fn is_writable(&self, repository: &Repository, now: Instant) -> bool {
        let is_recent = |at: Instant| now - at < WRITABLE_FOR;
        let entry = self.entries.get(&location(repository));
        self.last_backup
            .as_ref()
            .is_some_and(|(target, at)| *target == digest(&repository.target) && is_recent(*at))
            && entry
                .is_some_and(|entry| !entry.has_failed && !entry.saved_at.is_some_and(is_recent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_repository_of_a_working_target_skips_its_probe() {
        let [first, second] = ["first", "second"].map(|path| Repository {
            target: Target::default(),
            path: path.to_owned(),
            password: Default::default(),
        });
        let (mut cache, now) = (Cache::new(), Instant::now());
        cache.record(&first, true, now);
        cache.set_key(&second, "--no-lock");
        assert!(!cache.is_writable(&second, now));

        cache.set_key(&second, "0123abcd");
        assert!(cache.is_writable(&second, now));
        assert!(!cache.is_writable(&second, now + WRITABLE_FOR));

        let mut other = second.clone();
        other.target.secret.0.push('x');
        assert!(!cache.is_writable(&other, now));

        cache.record(&second, false, now);
        let now = now + WRITABLE_FOR;
        cache.record(&first, true, now);
        assert!(!cache.is_writable(&second, now));
    }
}

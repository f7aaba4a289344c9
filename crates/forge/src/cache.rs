//! Keeps responses for conditional requests, which GitHub's rate limit does not count.

use std::{collections::BTreeMap, sync::Arc};

use reqwest::header::HeaderValue;

/// Allows 16 pages for each of 500 repositories.
const MAX_ENTRIES: usize = 8000;
const MAX_BYTES: usize = 16 << 20;

pub(crate) struct Cached {
    pub(crate) etag: HeaderValue,
    pub(crate) body: Vec<u8>,
    pub(crate) has_next: bool,
}

/// Responses by path. The least recently used ones go first, such as those for old commits.
#[derive(Default)]
pub(crate) struct Cache {
    entries: BTreeMap<String, (u64, Arc<Cached>)>,
    bytes: usize,
    clock: u64,
}

impl Cache {
    pub(crate) fn get(&mut self, path: &str) -> Option<Arc<Cached>> {
        let (used, cached) = self.entries.get_mut(path)?;
        self.clock += 1;
        *used = self.clock;
        Some(Arc::clone(cached))
    }

    pub(crate) fn insert(&mut self, path: &str, cached: Cached) {
        self.remove(path);
        self.clock += 1;
        self.bytes += size(path, &cached);
        let entry = (self.clock, Arc::new(cached));
        self.entries.insert(path.to_owned(), entry);

        while (self.entries.len() > MAX_ENTRIES || self.bytes > MAX_BYTES)
            && let Some((oldest, _)) = self.entries.iter().min_by_key(|(_, (used, _))| *used)
        {
            self.remove(&oldest.clone());
        }
    }

    fn remove(&mut self, path: &str) {
        if let Some((_, cached)) = self.entries.remove(path) {
            self.bytes -= size(path, &cached);
        }
    }
}

fn size(path: &str, cached: &Cached) -> usize {
    path.len() + cached.etag.len() + cached.body.capacity()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(bytes: usize) -> Cached {
        Cached {
            etag: HeaderValue::from_static("1"),
            body: vec![0; bytes],
            has_next: false,
        }
    }

    #[test]
    fn the_least_recently_used_response_makes_room_for_more_bytes() {
        let mut cache = Cache::default();
        for path in ["a", "b", "b"] {
            cache.insert(path, response(MAX_BYTES / 3));
        }
        cache.get("a");
        cache.insert("c", response(MAX_BYTES / 3));
        assert!(cache.entries.keys().eq(["a", "c"]));
    }

    #[test]
    fn the_number_of_responses_is_bounded() {
        let mut cache = Cache::default();
        for number in 0..MAX_ENTRIES + 2 {
            cache.insert(&number.to_string(), response(0));
        }
        assert_eq!(cache.entries.len(), MAX_ENTRIES);
    }
}

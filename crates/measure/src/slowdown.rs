//! Decides which paths of a service have become much slower.

use std::{cmp::Reverse, time::Duration};

use crate::requests::Requests;

/// Fewer requests say too little, for example because the first ones fill a cache.
const MIN_REQUESTS: u64 = 5;
const MIN_FACTOR: u32 = 3;
/// Nobody notices a smaller difference.
pub const MIN_INCREASE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Slowdown {
    pub path: String,
    /// The median times.
    pub before: Duration,
    pub after: Duration,
}

/// Returns the paths whose typical request is now slower than nearly all earlier ones, the slowest
/// first.
pub fn between(before: &Requests, after: &Requests) -> Vec<Slowdown> {
    let mut found = Vec::new();
    for (path, new) in &after.paths {
        let Some(old) = before.paths.get(path) else {
            continue;
        };
        let (old, new) = (&old.latency, &new.latency);
        let (before, after) = (old.quantile(0.5), new.quantile(0.5));
        if old.count().min(new.count()) >= MIN_REQUESTS
            && after >= (before * MIN_FACTOR).max(before + MIN_INCREASE)
            && after > old.quantile(0.8)
        {
            found.push(Slowdown {
                path: path.clone(),
                before,
                after,
            });
        }
    }
    found.sort_by_key(|own| Reverse(own.after));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requests(millis: &[u64]) -> Requests {
        let mut requests = Requests::default();
        let counts = requests.paths.entry("GET /".to_owned()).or_default();
        for millis in millis {
            counts.latency.record(Duration::from_millis(*millis));
        }
        requests
    }

    #[test]
    fn only_a_large_and_consistent_increase_counts() {
        for (before, after, expected) in [
            (&[40; 5][..], &[8000; 5][..], true),
            (&[5000, 40, 40, 40, 40, 40], &[900; 5], true),
            (&[40; 5], &[8000; 4], false),
            (&[40; 4], &[8000; 5], false),
            (&[10; 5], &[300; 5], false),
            (&[1000; 5], &[2000; 5], false),
            (&[40; 5], &[9000, 7000, 40, 40, 40], false),
            // A page that is only sometimes in a cache.
            (&[40, 40, 40, 2000, 2000], &[2000; 5], false),
        ] {
            let found = between(&requests(before), &requests(after));
            assert_eq!(!found.is_empty(), expected, "{before:?} {after:?}");
        }
    }
}

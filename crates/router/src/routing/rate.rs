//! The request rates of all clients, in a table of fixed size.
//!
//! A client's entry is the time at which its requests so far would have arrived at the allowed
//! rate. This is the generic cell rate algorithm, which behaves like a token bucket.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::table::Rate;

/// The table has 131,072 entries, in about 3 MiB.
const SETS: usize = 16 * 1024;
type Set = [Entry; 8];

#[derive(Clone, Copy)]
struct Entry {
    key: u64,
    due: Instant,
}

#[derive(Default)]
pub(crate) struct Limiter {
    /// Its keys are secret, so that a client cannot choose the entries that it displaces.
    hasher: RandomState,
    sets: OnceLock<Vec<Mutex<Set>>>,
}

impl Limiter {
    /// Counts one request of `client`, or returns how long the client must wait.
    pub(crate) fn admit(
        &self,
        client: impl Hash,
        rate: Rate,
        now: Instant,
    ) -> Result<(), Duration> {
        let empty = Entry { key: 0, due: now };
        let sets = self
            .sets
            .get_or_init(|| (0..SETS).map(|_| Mutex::new([empty; _])).collect());
        let key = self.hasher.hash_one((client, rate));
        let mut set = sets[usize::try_from(key % SETS as u64).unwrap_or(0)].lock();

        // A new client replaces the one that is closest to having its whole burst again.
        let index = (0..set.len()).min_by_key(|&index| (set[index].key != key, set[index].due));
        let entry = &mut set[index.unwrap_or(0)];
        let due = if entry.key == key {
            entry.due.max(now)
        } else {
            now
        };

        let tolerance = rate.interval.saturating_mul(rate.burst.saturating_sub(1));
        let wait = (due - now).saturating_sub(tolerance);
        if !wait.is_zero() {
            return Err(wait);
        }
        *entry = Entry {
            key,
            due: due + rate.interval,
        };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: Rate = Rate {
        interval: Duration::from_secs(10),
        burst: 3,
    };

    #[test]
    fn a_client_gets_its_burst_and_then_the_average_rate() {
        let (limiter, start) = (Limiter::default(), Instant::now());
        for (second, expected) in [(0, 3), (9, 0), (10, 1), (30, 2), (1000, 3)] {
            let now = start + Duration::from_secs(second);
            let admitted = (0..10).filter(|_| limiter.admit("a", RATE, now).is_ok());
            assert_eq!(admitted.count(), expected, "at {second} s");
        }
    }

    #[test]
    fn a_full_table_admits_new_clients_and_remembers_a_limited_one() {
        let (limiter, now) = (Limiter::default(), Instant::now());
        while limiter.admit("busy", RATE, now).is_ok() {}

        assert!((0..200_000).all(|client| limiter.admit(client, RATE, now).is_ok()));
        assert_eq!(limiter.admit("busy", RATE, now), Err(RATE.interval));
    }
}

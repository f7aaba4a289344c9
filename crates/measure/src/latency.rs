//! A histogram of response times.

use std::{sync::LazyLock, time::Duration};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// With one significant digit, a power of two has 16 buckets. The middle of a bucket is therefore
/// within 3.2% of each time in it.
static BUCKETS: LazyLock<Histogram<u64>> =
    LazyLock::new(|| Histogram::new(1).expect("one digit is a valid precision"));

/// The buckets of an HDR histogram that are not empty: each one's middle in microseconds, and its
/// count. Most paths use a few buckets, while a whole histogram takes kilobytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency(Vec<(u32, u64)>);

impl Latency {
    pub fn record(&mut self, time: Duration) {
        self.add(u32::try_from(time.as_micros()).unwrap_or(u32::MAX), 1);
    }

    pub fn merge(&mut self, other: &Self) {
        for &(micros, count) in &other.0 {
            self.add(micros, count);
        }
    }

    fn add(&mut self, micros: u32, count: u64) {
        let bucket = u32::try_from(BUCKETS.median_equivalent(micros.into())).unwrap_or(u32::MAX);
        match self.0.binary_search_by_key(&bucket, |own| own.0) {
            Ok(index) => self.0[index].1 = self.0[index].1.saturating_add(count),
            Err(index) => self.0.insert(index, (bucket, count)),
        }
    }

    pub fn count(&self) -> u64 {
        self.0.iter().map(|own| own.1).fold(0, u64::saturating_add)
    }

    /// Returns the sum of all times.
    pub fn total(&self) -> Duration {
        let products = (self.0.iter()).map(|&(micros, count)| count.saturating_mul(micros.into()));
        Duration::from_micros(products.fold(0, u64::saturating_add))
    }

    /// Returns the time that the given share of the requests has not exceeded, or zero if there
    /// was no request.
    pub fn quantile(&self, share: f64) -> Duration {
        let mut histogram = BUCKETS.clone();
        for &(micros, count) in &self.0 {
            // The histogram grows as needed, so this cannot fail.
            let _ = histogram.record_n(micros.into(), count);
        }
        Duration::from_micros(histogram.median_equivalent(histogram.value_at_quantile(share)))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn the_quantiles_of_merged_histograms_are_within_four_percent() {
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let longest = 1_u64 << random.random_range(10..28);
            let mut times: Vec<_> = (0..200)
                .map(|_| Duration::from_micros(random.random_range(100..longest)))
                .collect();

            let mut merged = Latency::default();
            for part in times.chunks(30) {
                let mut own = Latency::default();
                for time in part {
                    own.record(*time);
                }
                merged.merge(&own);
            }

            times.sort_unstable();
            assert_eq!(merged.count(), 200);
            for (share, exact) in [(0.5, times[99]), (0.95, times[189])] {
                let error = merged.quantile(share).abs_diff(exact);
                assert!(
                    error < exact / 25,
                    "seed {seed}: {share} is off by {error:?}"
                );
            }
        }
    }
}

//! Request counters. They stay on their node, and are neither stored nor sent.

use std::time::Duration;

/// A latency histogram.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The number of values in each bucket, not cumulative. The last bucket has the values above all bounds.
    pub buckets: [u64; Self::BOUNDS_MS.len() + 1],
    pub sum: Duration,
}

impl Histogram {
    /// The inclusive upper bounds of the buckets, in milliseconds.
    pub const BOUNDS_MS: [u64; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

    pub fn observe(&mut self, value: Duration) {
        let bucket = Self::BOUNDS_MS.partition_point(|bound| Duration::from_millis(*bound) < value);
        self.buckets[bucket] += 1;
        self.sum = self.sum.saturating_add(value);
    }
}

/// The requests that a node's router has served for one route since the router started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteTraffic {
    /// The name of the service.
    pub service: String,
    pub host: String,
    /// The path prefix; empty if the route matches all paths.
    pub path: String,
    /// The number of responses in each status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// The time until the response head.
    pub latency: Histogram,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_belongs_to_its_bucket() {
        let mut histogram = Histogram::default();
        for micros in [0, 1000, 1001, 10_000_000, 10_000_001] {
            histogram.observe(Duration::from_micros(micros));
        }
        assert_eq!(histogram.buckets, [2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1]);
        assert_eq!(histogram.sum, Duration::from_micros(20_002_002));
    }
}

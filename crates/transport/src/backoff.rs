//! The delay between retries.

use std::time::Duration;

use rand::{Rng, RngExt};

/// Exponential backoff from `first` to `cap`. Jitter shortens each delay by up to half, so that
/// agents that lost the same leader do not all reconnect at once.
#[derive(Debug, Clone)]
pub struct Backoff {
    first: Duration,
    cap: Duration,
    failures: u32,
}

impl Backoff {
    pub fn new(first: Duration, cap: Duration) -> Self {
        Self {
            first,
            cap,
            failures: 0,
        }
    }

    /// Records a failure and returns the delay: between half of the current step and all of it.
    pub fn next(&mut self, rng: &mut impl Rng) -> Duration {
        let step = self
            .first
            .saturating_mul(1 << self.failures.min(20))
            .min(self.cap);
        self.failures = self.failures.saturating_add(1);
        step.mul_f64(rng.random_range(0.5..=1.0))
    }

    /// Resets the delay to the first step after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn grows_to_the_cap_and_starts_over() {
        let mut rng = StdRng::seed_from_u64(7);
        let (first, cap) = (Duration::from_millis(100), Duration::from_secs(8));
        let mut backoff = Backoff::new(first, cap);
        let mut step = first;
        for _ in 0..40 {
            let pause = backoff.next(&mut rng);
            assert!(pause >= step / 2 && pause <= step, "{pause:?} of {step:?}");
            step = (step * 2).min(cap);
        }
        backoff.reset();
        assert!(backoff.next(&mut rng) <= first);
    }
}

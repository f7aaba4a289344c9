//! Time limits that keep a run within its duration on a busy machine.

use std::time::{Duration, Instant};

/// The time after which no more samples are taken.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline(Instant);

impl Deadline {
    pub(crate) fn after(time: Duration) -> Self {
        Self(Instant::now() + time)
    }

    pub(crate) fn passed(self) -> bool {
        Instant::now() >= self.0
    }

    /// Returns whether to take sample number `taken` (from 0) of `wanted`. The first sample is taken even after the deadline.
    pub(crate) fn allows(self, taken: usize, wanted: usize) -> bool {
        taken < wanted && (taken == 0 || !self.passed())
    }

    /// Returns this deadline extended by `time`.
    pub(crate) fn plus(self, time: Duration) -> Self {
        Self(self.0 + time)
    }

    /// Returns a deadline after `share` (0 to 1) of the remaining time.
    pub(crate) fn share(self, share: f64) -> Self {
        let left = self.0.saturating_duration_since(Instant::now());
        Self::after(left.mul_f64(share))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_sample_is_always_taken_and_never_more_than_wanted() {
        let passed = Deadline::after(Duration::ZERO);
        assert!(passed.allows(0, 3) && !passed.allows(1, 3));
        let far = Deadline::after(Duration::from_hours(1));
        assert!(far.allows(2, 3) && !far.allows(3, 3));
        assert!(!far.share(0.5).passed());
    }
}

//! Exponential backoff: a delay that doubles after each failure, up to a cap.
//!
//! A retry loop uses [`Backoff`]. A pure decision uses [`delay`] if it knows the number of
//! failures, and [`doubled`] if it knows the previous delay. Retries between nodes add [`jitter`].
//!
//! This is a separate crate because `runtime`, `image` and `router` do not depend on `types`.

use std::time::{Duration, SystemTime};

use jiff::fmt::rfc2822::DateTimeParser;
use rand::{Rng, RngExt};

/// The delays of one retry loop.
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

    /// Returns the next delay without recording a failure.
    pub fn peek(&self) -> Duration {
        delay(self.first, self.cap, self.failures)
    }

    /// Records a failure, which doubles the next delay.
    pub fn advance(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let delay = self.peek();
        self.advance();
        delay
    }

    /// Like [`Self::next_delay`], with [`jitter`].
    pub fn next_jittered(&mut self, rng: &mut impl Rng) -> Duration {
        jitter(self.next_delay(), rng)
    }

    /// Returns to the first delay after a success.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

/// Returns `first`, doubled once for each earlier failure, but at most `cap`.
pub fn delay(first: Duration, cap: Duration, earlier_failures: u32) -> Duration {
    let factor = 2_u32.saturating_pow(earlier_failures);
    first.saturating_mul(factor).min(cap)
}

/// Returns the delay that follows `previous`.
pub fn doubled(previous: Duration, cap: Duration) -> Duration {
    delay(previous, cap, 1)
}

/// Shortens `delay` by up to half, so that nodes that saw the same failure do not retry together.
pub fn jitter(delay: Duration, rng: &mut impl Rng) -> Duration {
    delay.mul_f64(rng.random_range(0.5..=1.0))
}

/// Parses `Retry-After`, which is a date or a number of seconds. Some servers send fractions.
pub fn retry_after(value: &[u8], now: SystemTime) -> Option<Duration> {
    let text = str::from_utf8(value).ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }

    let date = DateTimeParser::new().parse_timestamp(text).ok()?;
    Some(
        SystemTime::from(date)
            .duration_since(now)
            .unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    const FIRST: Duration = Duration::from_secs(1);
    const CAP: Duration = Duration::from_secs(10);

    #[test]
    fn retry_after_is_a_delay_or_a_date() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10);
        for (text, millis) in [
            (" 7", Some(7000)),
            ("0.5", Some(500)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50_000)),
            ("Thu, 01 Jan 1970 00:00:01 GMT", Some(0)),
            ("-1", None),
            ("inf", None),
            ("soon", None),
        ] {
            assert_eq!(
                retry_after(text.as_bytes(), now),
                millis.map(Duration::from_millis),
                "{text}"
            );
        }
    }

    #[test]
    fn delays_double_up_to_the_cap_until_a_reset() {
        let mut backoff = Backoff::new(FIRST, CAP);
        for seconds in [1, 2, 4, 8, 10, 10] {
            assert_eq!(backoff.next_delay().as_secs(), seconds);
        }

        backoff.reset();
        assert_eq!(backoff.next_delay(), FIRST);
    }

    #[test]
    fn large_inputs_do_not_overflow() {
        assert_eq!(delay(FIRST, CAP, u32::MAX), CAP);
        assert_eq!(doubled(Duration::MAX, CAP), CAP);
    }

    #[test]
    fn jitter_shortens_a_delay_by_at_most_half() {
        let mut rng = StdRng::seed_from_u64(7);
        let mut backoff = Backoff::new(FIRST, CAP);
        for _ in 0..40 {
            let full = backoff.peek();
            assert!((full / 2..full).contains(&backoff.next_jittered(&mut rng)));
        }
    }
}

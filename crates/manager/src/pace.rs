//! The leader's clock for decisions.

use std::time::Duration;

use shoal_types::Timestamp;

/// The leader's clock for decisions. It follows the wall clock, but is never behind the state's clock and never slower
/// than real time, so delays expire even if the wall clock is set back.
#[derive(Debug)]
pub struct Pace {
    time: Timestamp,
    steady: Timestamp,
    jumped: bool,
}

/// A clock that gains more than this between two passes is assumed to have been set.
const JUMP: Duration = Duration::from_secs(2);

impl Pace {
    /// Starts at `wall`. `steady` is the current monotonic time.
    pub fn new(wall: Timestamp, steady: Timestamp) -> Self {
        Self {
            time: wall,
            steady,
            jumped: false,
        }
    }

    /// Returns the time for decisions at the monotonic time `steady`. The result is no earlier than `at_least`.
    pub fn advance(&mut self, steady: Timestamp, at_least: Timestamp) -> Timestamp {
        let passed = steady.since(self.steady);
        self.steady = steady;
        let even = self.time.after(passed);
        self.jumped |= at_least.since(even) > JUMP;
        self.time = even.max(at_least);
        self.time
    }

    /// Returns whether a clock was set forward since the last call.
    pub fn take_jump(&mut self) -> bool {
        std::mem::take(&mut self.jumped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_when_a_clock_is_set_back() {
        let mut pace = Pace {
            time: Timestamp(100),
            steady: Timestamp(0),
            jumped: false,
        };
        assert_eq!(pace.advance(Timestamp(5), Timestamp(200)), Timestamp(200));
        assert_eq!(pace.advance(Timestamp(8), Timestamp(90)), Timestamp(203));
        assert!(!pace.take_jump());
    }

    #[test]
    fn a_clock_that_is_set_forward_is_noticed_once() {
        let mut pace = Pace::new(Timestamp(100), Timestamp(0));
        let hour = Timestamp(100).after(Duration::from_hours(1));
        assert_eq!(pace.advance(Timestamp(5), hour), hour);
        assert!(pace.take_jump());
        assert!(!pace.take_jump());
    }
}

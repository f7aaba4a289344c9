//! Polls for a condition, and reports the last value on a timeout.

use std::{
    env,
    fmt::Debug,
    thread,
    time::{Duration, Instant},
};

/// The timeout for a condition. It is long enough for a heavily loaded machine.
pub const DEADLINE: Duration = Duration::from_mins(1);

const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// Returns `SHOAL_TEST_TIMEOUT_FACTOR`, which extends each wait on an emulated CPU.
fn timeout_factor() -> u32 {
    env::var("SHOAL_TEST_TIMEOUT_FACTOR").map_or(1, |text| {
        text.parse()
            .expect("SHOAL_TEST_TIMEOUT_FACTOR must be an integer")
    })
}

/// Calls `look` until its result satisfies `good`, and returns that result.
///
/// # Panics
///
/// Panics after [`DEADLINE`]. The message contains `what` and the last result.
#[track_caller]
pub fn wait_for<T: Debug>(what: &str, look: impl FnMut() -> T, good: impl Fn(&T) -> bool) -> T {
    wait_up_to(DEADLINE, what, look, good)
}

/// Like [`wait_for`], for a condition that is expected to take longer than [`DEADLINE`].
#[track_caller]
pub fn wait_up_to<T: Debug>(
    limit: Duration,
    what: &str,
    mut look: impl FnMut() -> T,
    good: impl Fn(&T) -> bool,
) -> T {
    let limit = limit * timeout_factor();
    let began = Instant::now();
    loop {
        let seen = look();
        if good(&seen) {
            return seen;
        }
        assert!(
            began.elapsed() < limit,
            "gave up waiting for {what}; last seen: {seen:#?}"
        );

        // Most polls start a process, which takes CPU time from the daemons that are waited for.
        thread::sleep((began.elapsed() / 8).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

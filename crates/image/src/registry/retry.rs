//! Decides whether and when to retry a registry request.

use std::time::{Duration, SystemTime};

use http::{HeaderMap, StatusCode, header};

/// The maximum number of attempts for a request or transfer, like Docker's `maxDownloadAttempts`.
pub(super) const ATTEMPTS: u32 = 5;
const BACKOFF_FIRST: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// The longest time to wait before a retry. If a registry asks for a longer wait, the request fails immediately.
const WAIT_MAX: Duration = Duration::from_mins(1);

/// How to handle a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryAction {
    /// Use the response, because a retry would not change it.
    Take,
    /// The server had a temporary failure.
    BackOff,
    /// The server asked for this delay.
    Wait(Duration),
}

/// Decides how to handle a response. `attempt` is the number of earlier attempts, and `asked` is the server's `Retry-After`
/// delay.
pub(super) fn next(status: StatusCode, asked: Option<Duration>, attempt: u32) -> RetryAction {
    let is_busy = status == StatusCode::TOO_MANY_REQUESTS;
    let is_temporary = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED
        || status == StatusCode::REQUEST_TIMEOUT;
    match asked {
        _ if !is_busy && !is_temporary || attempt + 1 >= ATTEMPTS => RetryAction::Take,
        Some(wait) if wait > WAIT_MAX => RetryAction::Take,
        Some(wait) => RetryAction::Wait(wait.max(BACKOFF_FIRST)),
        None => RetryAction::BackOff,
    }
}

/// Returns the delay that the server asks for.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(header::RETRY_AFTER)?;
    shoal_backoff::retry_after(value.as_bytes(), SystemTime::now())
}

/// Sleeps with exponential backoff from 250 ms. The jitter keeps the nodes of a cluster from retrying together.
pub(super) async fn back_off(attempt: u32) {
    let base = shoal_backoff::delay(BACKOFF_FIRST, BACKOFF_MAX, attempt);
    // Attempts are limited, so this jitter adds time. Shorter delays would give up earlier.
    let chance = jiff::Timestamp::now().subsec_nanosecond().unsigned_abs() % 256;
    tokio::time::sleep(base + base * chance / 1024).await;
}

/// Formats a duration: `40s`, `2m`, `1h 5m`.
pub(super) fn format_duration(span: Duration) -> String {
    let seconds = span.as_secs().max(1);
    match (seconds / 3600, seconds % 3600 / 60, seconds % 60) {
        (0, 0, seconds) => format!("{seconds}s"),
        (0, minutes, 0) => format!("{minutes}m"),
        (0, minutes, seconds) => format!("{minutes}m {seconds}s"),
        (hours, 0, _) => format!("{hours}h"),
        (hours, minutes, _) => format!("{hours}h {minutes}m"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_registry_client_retries_after_a_429_or_503_response() {
        let second = Duration::from_secs(1);
        for (status, asked, attempt, want) in [
            (200, None, 0, RetryAction::Take),
            (404, Some(second), 0, RetryAction::Take),
            (501, None, 0, RetryAction::Take),
            (503, None, 0, RetryAction::BackOff),
            (503, Some(second), 3, RetryAction::Wait(second)),
            (429, None, 3, RetryAction::BackOff),
            (429, None, 4, RetryAction::Take),
            (429, Some(12 * second), 0, RetryAction::Wait(12 * second)),
            (
                429,
                Some(Duration::ZERO),
                0,
                RetryAction::Wait(BACKOFF_FIRST),
            ),
            (429, Some(3600 * second), 0, RetryAction::Take),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                next(status, asked, attempt),
                want,
                "{status} {asked:?} {attempt}"
            );
        }
    }

    #[test]
    fn durations_are_formatted_compactly() {
        let said = |seconds| format_duration(Duration::from_secs(seconds));
        assert_eq!(
            [0, 40, 120, 125, 3600, 3900, 90_000].map(said),
            ["1s", "40s", "2m", "2m 5s", "1h", "1h 5m", "25h"]
        );
    }
}

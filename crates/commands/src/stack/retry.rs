//! Repeats requests after a broken connection or during an election.

use std::time::Duration;

use shoal_api_types::{client::ClientError, wire::ErrorCode};

use crate::{
    error::{CliError, Result},
    output,
};

/// The delays between the attempts, in milliseconds. They add up to 20 seconds.
const DELAYS: [u64; 8] = [250, 750, 1000, 2000, 4000, 4000, 4000, 4000];

/// Returns whether `error` says nothing about the request itself, which may have taken effect.
pub(crate) fn is_transient(error: &CliError) -> bool {
    match error {
        CliError::Wrapped { error, .. } => is_transient(error),
        CliError::Client(error) => matches!(
            error,
            ClientError::Unreachable { .. }
                | ClientError::Dial(_)
                | ClientError::Transport { .. }
                | ClientError::Lost(_)
        ),
        error => matches!(
            error.code(),
            Some(ErrorCode::Unavailable | ErrorCode::Internal)
        ),
    }
}

/// Calls `attempt` until its result is not a transient error. Its argument is whether an earlier
/// attempt has failed.
pub(crate) async fn retry<T>(mut attempt: impl AsyncFnMut(bool) -> Result<T>) -> Result<T> {
    let mut failures = 0;
    loop {
        match (Box::pin(attempt(failures > 0)).await, DELAYS.get(failures)) {
            (Err(error), Some(delay)) if is_transient(&error) => {
                if failures == 0 {
                    output::note(format!("Retrying after an error: {error}"));
                }
                tokio::time::sleep(Duration::from_millis(*delay)).await;
                failures += 1;
            }
            (result, _) => return result,
        }
    }
}

//! Repeats requests after a broken connection or during an election.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_types::unattended::Outcome;

use crate::{
    error::{Error, Result, is_transient},
    model::event::{Event, Reporter},
};

/// The delays between the attempts, in milliseconds. They add up to 20 seconds.
const DELAYS: [u64; 8] = [250, 750, 1000, 2000, 4000, 4000, 4000, 4000];

/// Calls `attempt` until its result is not a transient error. Its argument is whether an earlier
/// attempt has failed.
pub async fn retry<T>(
    reporter: &dyn Reporter,
    mut attempt: impl AsyncFnMut(bool) -> Result<T>,
) -> Result<T> {
    let mut failures = 0;
    loop {
        match (Box::pin(attempt(failures > 0)).await, DELAYS.get(failures)) {
            // An inner call has already given up.
            (Err(error @ Error::Stopped { .. }), _) => return Err(error),
            (Err(error), None) if is_transient(&error) => {
                return Err(error.with_outcome(Outcome::Transient));
            }
            (Err(error), Some(delay)) if is_transient(&error) => {
                if failures == 0 {
                    let _ =
                        reporter.report(Event::Note(&format!("Retrying after an error: {error}")));
                }
                tokio::time::sleep(Duration::from_millis(*delay)).await;
                failures += 1;
            }
            (result, _) => return result,
        }
    }
}

const MAX_CONCURRENT_REQUESTS: usize = 64;

/// Awaits independent requests together, so that they take one round trip. The results are in
/// the order of the requests.
pub async fn concurrently<R: IntoFuture>(requests: impl IntoIterator<Item = R>) -> Vec<R::Output> {
    let requests = stream::iter(requests).map(IntoFuture::into_future);
    requests.buffered(MAX_CONCURRENT_REQUESTS).collect().await
}

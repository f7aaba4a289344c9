//! Follows a task's logs across an outage of its node, such as a daemon restart.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use shoal_types::{Timestamp, wire::LogOptions};
use tokio::time::Instant;

use crate::swarm::{LogRecords, Result, SwarmError};

const PAUSE: Duration = Duration::from_secs(1);
/// Longer than a node can be unreachable and keep its tasks.
const TRIES: u32 = 90;
/// A stream that lasted this long before an error counts as a success.
const WORKED: Duration = Duration::from_secs(5);

struct Reading<Open> {
    open: Open,
    /// The request for the remaining lines.
    request: LogOptions,
    records: Option<LogRecords>,
    /// Counted from the last success.
    tries: u32,
}

/// Returns `records`, and after an error continues with `open`. No line is repeated, and each outage yields one error. `began` is
/// when the records were requested, unless that failed.
pub(super) fn resumed<Open, Opening>(
    records: LogRecords,
    request: LogOptions,
    began: Option<Timestamp>,
    open: Open,
) -> LogRecords
where
    Open: Fn(LogOptions) -> Opening + Send + 'static,
    Opening: Future<Output = Result<LogRecords>> + Send,
{
    let request = match began {
        // If the tail was empty, resume from the time of the request, so that lines written during the outage are included.
        Some(began) if request.tail.is_some() => {
            from(request, began.max(request.since.unwrap_or(began)))
        }
        _ => request,
    };
    let reading = Reading {
        open,
        request,
        records: Some(records),
        tries: 0,
    };
    Box::pin(stream::unfold(reading, |mut reading| async move {
        loop {
            let Some(records) = &mut reading.records else {
                reading.tries += 1;
                if reading.tries > TRIES {
                    return None;
                }
                tokio::time::sleep(PAUSE).await;
                let opening = (reading.open)(reading.request);
                match opening.await {
                    Ok(records) => reading.records = Some(records),
                    Err(SwarmError::Missing(_)) => return None,
                    Err(_) => {}
                }
                continue;
            };
            let asked = Instant::now();
            match records.next().await? {
                Ok(record) => {
                    // Each line of a container has a unique timestamp.
                    reading.request =
                        from(reading.request, Timestamp(record.at.0.saturating_add(1)));
                    reading.tries = 0;
                    return Some((Ok(record), reading));
                }
                Err(error) => {
                    reading.records = None;
                    // A task may write nothing between two outages.
                    if asked.elapsed() > WORKED {
                        reading.tries = 0;
                    }
                    if reading.tries == 0 {
                        return Some((Err(error), reading));
                    }
                }
            }
        }
    }))
}

fn from(request: LogOptions, since: Timestamp) -> LogOptions {
    LogOptions {
        since: Some(since),
        tail: None,
        ..request
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use shoal_engine::{LogRecord, runtime::Stream as OutputStream};

    const REQUEST: LogOptions = LogOptions {
        stdout: true,
        stderr: true,
        follow: true,
        since: None,
        until: None,
        tail: Some(1),
    };

    fn away() -> SwarmError {
        SwarmError::Unavailable("away".to_owned())
    }

    fn line(at: i64) -> LogRecord {
        LogRecord {
            at: Timestamp(at),
            stream: OutputStream::Stdout,
            bytes: "x\n".into(),
        }
    }

    async fn times(records: LogRecords) -> Vec<Option<i64>> {
        records
            .map(|record| record.ok().map(|record| record.at.0))
            .collect()
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn reading_goes_on_behind_the_last_line() {
        let asked = AtomicU32::new(0);
        let open = move |request: LogOptions| {
            let is_back = asked.fetch_add(1, Ordering::Relaxed) > 2;
            async move {
                assert_eq!(request.tail, None);
                let rest = (request.since.unwrap().0..=4).map(line).map(Ok);
                is_back.then(|| stream::iter(rest).boxed()).ok_or_else(away)
            }
        };
        let first = stream::iter([Ok(line(2)), Err(away())]).boxed();
        let read = times(resumed(first, REQUEST, Some(Timestamp(9)), open)).await;
        assert_eq!(read, [Some(2), None, Some(3), Some(4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_task_is_followed_through_any_number_of_absences() {
        let silent = || {
            let later = async {
                tokio::time::sleep(WORKED * 2).await;
                Err(away())
            };
            stream::once(later).boxed()
        };
        let records = resumed(
            silent(),
            REQUEST,
            None,
            move |_| async move { Ok(silent()) },
        );
        assert_eq!(times(records.take(200).boxed()).await, [None; 200]);
    }

    #[tokio::test(start_paused = true)]
    async fn what_fails_again_and_again_is_told_once_and_given_up() {
        let broken = || stream::iter([Err(away())]).boxed();
        let open = move |_| async move { Ok(broken()) };
        assert_eq!(times(resumed(broken(), REQUEST, None, open)).await, [None]);
    }
}

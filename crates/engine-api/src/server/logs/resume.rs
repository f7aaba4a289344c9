//! Follows a task's logs across an outage of its node or a change of leader.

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
/// An outage is reported only if it lasts this long, so that an election or a daemon restart adds no line.
const REPORT_AFTER: Duration = Duration::from_secs(15);

struct Reading<Open> {
    open: Open,
    /// The request for the remaining lines.
    request: LogOptions,
    records: Option<LogRecords>,
    /// Counted from the last success.
    tries: u32,
    /// The time from which the next failure is reported; `None` once the current outage has been reported.
    report_at: Option<Instant>,
    /// How long the next outage may last before it is reported.
    delay: Duration,
}

impl<Open> Reading<Open> {
    fn should_report(&mut self) -> bool {
        self.report_at.take_if(|at| *at <= Instant::now()).is_some()
    }
}

/// Returns `records`, and after an error continues with `open`. No line is repeated, and each lasting outage yields one error.
/// `began` is when the records were requested. It is `None` if that failed, which is reported at once.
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
        report_at: None,
        delay: began.map_or(Duration::ZERO, |_| REPORT_AFTER),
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
                    Err(error) if reading.should_report() => return Some((Err(error), reading)),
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
                        let delay = std::mem::replace(&mut reading.delay, REPORT_AFTER);
                        reading.report_at = Some(Instant::now() + delay);
                    }
                    if reading.should_report() {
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
    async fn logs_resume_after_a_disconnect_without_lost_or_repeated_lines() {
        assert_eq!(read_with_outage(3).await, [Some(2), Some(3), Some(4)]);
        let long = read_with_outage(40).await;
        assert_eq!(long, [Some(2), None, Some(3), Some(4)]);
    }

    async fn read_with_outage(failed_tries: u32) -> Vec<Option<i64>> {
        let asked = AtomicU32::new(0);
        let open = move |request: LogOptions| {
            let is_back = asked.fetch_add(1, Ordering::Relaxed) >= failed_tries;
            async move {
                assert_eq!(request.tail, None);
                let rest = (request.since.unwrap().0..=4).map(line).map(Ok);
                is_back.then(|| stream::iter(rest).boxed()).ok_or_else(away)
            }
        };
        let first = stream::iter([Ok(line(2)), Err(away())]).boxed();
        times(resumed(first, REQUEST, Some(Timestamp(9)), open)).await
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_log_stream_survives_repeated_disconnections() {
        let silent = || {
            let later = async {
                tokio::time::sleep(WORKED * 2).await;
                Err(away())
            };
            stream::once(later).boxed()
        };
        let asked = AtomicU32::new(0);
        let open = move |_| {
            let is_last = asked.fetch_add(1, Ordering::Relaxed) == 200;
            let last = is_last.then(|| stream::iter([Ok(line(1))]).boxed());
            std::future::ready(Ok(last.unwrap_or_else(silent)))
        };
        let records = resumed(silent(), REQUEST, Some(Timestamp(0)), open);
        assert_eq!(times(records).await, [Some(1)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_stream_that_keeps_failing_ends_with_a_single_error() {
        let broken = || stream::iter([Err(away())]).boxed();
        let open = move |_| async move { Ok(broken()) };
        assert_eq!(times(resumed(broken(), REQUEST, None, open)).await, [None]);
    }
}

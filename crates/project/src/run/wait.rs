//! The loop that waits for a condition. It survives lost responses and elections.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::retry::retry;
use crate::{
    error::{Error, Result},
    model::event::{Event, Reporter},
};

/// Most conditions hold soon, so the first intervals are shorter.
const FIRST_INTERVAL: Duration = Duration::from_millis(25);
const DEFAULT_INTERVAL: Duration = Duration::from_millis(200);
/// A shorter wait needs no explanation.
const SLOW: Duration = Duration::from_secs(3);

#[must_use]
#[derive(Clone, Copy)]
pub struct Wait<'a> {
    reporter: &'a dyn Reporter,
    deadline: Option<Instant>,
    /// It doubles until it reaches `max_interval`.
    interval: Duration,
    max_interval: Duration,
    explanation: Option<&'a str>,
}

impl<'a> Wait<'a> {
    /// The deadline is `timeout` from now, also if the value is used for several conditions.
    pub fn within(reporter: &'a dyn Reporter, timeout: Duration) -> Self {
        Self {
            deadline: Instant::now().checked_add(timeout),
            ..Self::unlimited(reporter)
        }
    }

    /// For work whose duration depends on the data, and whose failure the cluster reports.
    pub fn unlimited(reporter: &'a dyn Reporter) -> Self {
        Self {
            reporter,
            deadline: None,
            interval: FIRST_INTERVAL,
            max_interval: DEFAULT_INTERVAL,
            explanation: None,
        }
    }

    pub fn every(self, interval: Duration) -> Self {
        Self {
            interval,
            ..self.slowing_to(interval)
        }
    }

    /// Like [`Self::every`], after a few shorter intervals.
    pub fn slowing_to(self, max_interval: Duration) -> Self {
        Self {
            max_interval,
            ..self
        }
    }

    /// Reports `text` once if the wait is slow.
    pub fn explained(self, text: &'a str) -> Self {
        Self {
            explanation: Some(text),
            ..self
        }
    }

    /// Calls `check` until it returns a value or a lasting error.
    ///
    /// Its argument is `true` in the last call, which starts after the deadline. That call can
    /// return what it has, or an error that says what is missing.
    pub async fn until<T>(
        mut self,
        mut check: impl AsyncFnMut(bool) -> Result<Option<T>>,
    ) -> Result<T> {
        let started = Instant::now();
        loop {
            let is_late = self
                .deadline
                .is_some_and(|deadline| Instant::now() >= deadline);
            if let Some(value) = retry(self.reporter, async |_| check(is_late).await).await? {
                return Ok(value);
            }
            if is_late {
                let seconds = started.elapsed().as_secs();
                return Err(Error::message(format!("timed out after {seconds} seconds")));
            }

            if let Some(text) = self.explanation.take_if(|_| started.elapsed() >= SLOW) {
                let _ = self.reporter.report(Event::Note(text));
            }
            sleep(self.interval).await;
            self.interval = self.max_interval.min(self.interval * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::wire::{ErrorBody, ErrorCode};

    use super::*;
    use crate::{error::is_transient, model::event::Silent};

    fn lost() -> Error {
        let body = ErrorBody {
            code: Some(ErrorCode::Unavailable),
            ..ErrorBody::new("no leader".to_owned())
        };
        Error::Refused {
            status: 503,
            body: Box::new(body),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_survives_the_loss_of_every_other_response() {
        let mut calls = 0;
        let result = Wait::unlimited(&Silent).until(async |_| {
            calls += 1;
            if calls % 2 == 1 {
                return Err(lost());
            }
            Ok((calls == 100).then_some(calls))
        });
        assert_eq!(result.await.unwrap(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_check_follows_the_deadline() {
        let mut seen = Vec::new();
        let result = Wait::within(&Silent, 2 * DEFAULT_INTERVAL).until(async |is_late| {
            seen.push(is_late);
            Ok(None::<()>)
        });
        assert!(result.await.is_err());
        // The checks start after 0, 25, 75, 175, 375 and 575 ms.
        assert_eq!(seen, [false, false, false, false, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn nested_retries_give_up_together() {
        let started = Instant::now();
        let result = Wait::unlimited(&Silent)
            .until(async |_| retry(&Silent, async |_| Err::<Option<()>, _>(lost())).await);
        assert!(is_transient(&result.await.unwrap_err()));
        assert_eq!(started.elapsed().as_secs(), 20);
    }
}

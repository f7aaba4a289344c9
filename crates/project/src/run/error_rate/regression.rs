//! Fails a deployment whose new version fails most of the real requests that the old one served.
//!
//! This needs no setting, so it must not delay a good release. It watches the new version only if
//! the routers have counted an error during the rollout.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    convert::options::AUTO_ROLLBACK,
    wire::{ResponseCounts, ServiceSpec, StackResponses},
};
use tokio::time::Instant;

use super::{
    counters::{POLL, without_old_tasks},
    observation::Observation,
};
use crate::{
    error::{Error, Result},
    model::{hazard::Kind, spec::routes, stack::Stack},
    run::{context::Context, retry::retry, wait::Wait},
};

/// This many responses decide at once.
const ENOUGH_REQUESTS: u64 = 10;
/// Fewer errors may be chance.
const MIN_ERRORS: u64 = 5;
/// How long the watch lasts on a quiet site, and how long if most of its few requests have failed.
const SHORT_WATCH: Duration = Duration::from_secs(5);
const LONG_WATCH: Duration = Duration::from_secs(30);

/// The routers' counters before a rollout.
pub(crate) struct Before {
    /// The routed services that were not failing already.
    services: BTreeSet<String>,
    reading: StackResponses,
}

/// Returns the argument of `--accept` that keeps a version of `service` which fails its requests.
fn id(service: &str) -> String {
    Kind::Lost.id(&format!("{service}:requests"))
}

/// Returns whether this check applies to a service. `x-auto-rollback` replaces it.
pub(crate) fn applies_to(old: &ServiceSpec, new: &ServiceSpec, accepted: &[String]) -> bool {
    !routes(old).is_empty()
        && !new.labels.contains_key(AUTO_ROLLBACK)
        && !accepted.contains(&id(&new.name))
}

fn mostly_fails(counts: ResponseCounts) -> bool {
    counts.errors > counts.requests / 2
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Works,
    Fails,
    Open,
}

/// Judges the responses that a new version has given in the time `elapsed`.
fn judge(counts: ResponseCounts, elapsed: Duration) -> Verdict {
    let is_enough = counts.requests >= ENOUGH_REQUESTS;
    if !mostly_fails(counts) {
        return if is_enough || elapsed >= SHORT_WATCH {
            Verdict::Works
        } else {
            Verdict::Open
        };
    }

    if counts.errors >= MIN_ERRORS && (is_enough || elapsed >= SHORT_WATCH) {
        Verdict::Fails
    } else if elapsed >= LONG_WATCH {
        Verdict::Works
    } else {
        Verdict::Open
    }
}

impl Before {
    /// Returns `None` if there is nothing to compare.
    pub(crate) async fn read(
        cx: &Context,
        stack: &Stack<'_>,
        mut services: BTreeSet<String>,
    ) -> Result<Option<Self>> {
        if services.is_empty() {
            return Ok(None);
        }

        let reading = retry(cx, async |_| Ok(cx.stack_responses(stack.0).await?)).await?;
        // A partial fix must be deployable during an outage.
        services.retain(|name| {
            let recent = reading.last_minute.get(name).copied().unwrap_or_default();
            !mostly_fails(recent) && !reading.unavailable.contains(name)
        });
        Ok(Some(Self { services, reading }))
    }

    /// Fails if the new version of a service answers most requests with errors.
    pub(crate) async fn compare(mut self, cx: &Context, stack: &Stack<'_>) -> Result {
        let mut rollout = Observation::new([].into(), self.reading);
        rollout.add(retry(cx, async |_| Ok(cx.stack_responses(stack.0).await?)).await?);
        self.services.retain(|name| rollout.sum(name).errors > 0);
        if self.services.is_empty() {
            return Ok(());
        }

        // The errors so far may be those of the old version, or of the gap between the versions.
        let mut new = Observation::new([].into(), without_old_tasks(cx, stack).await?);
        let began = Instant::now();
        let watch = Wait::unlimited(cx).every(POLL / 2).until(async |_| {
            new.add(cx.stack_responses(stack.0).await?);

            let mut is_open = false;
            for name in &self.services {
                match judge(new.sum(name), began.elapsed()) {
                    Verdict::Fails => return Err(failure(name, new.sum(name))),
                    verdict => is_open |= verdict == Verdict::Open,
                }
            }
            Ok((!is_open).then_some(()))
        });
        watch.await
    }
}

fn failure(name: &str, counts: ResponseCounts) -> Error {
    Error::message(format!(
        "{name} failed: its new version answered {} of {} real requests with a status of 500 or \
         above. See: shoal service logs {name}\nIf you intend that, add: --accept {}",
        counts.errors,
        counts.requests,
        id(name)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_several_errors_fails_a_version() {
        for (requests, errors, seconds, expected) in [
            (10, 6, 0, Verdict::Fails),
            (10, 5, 0, Verdict::Works),
            (1000, 400, 0, Verdict::Works),
            (5, 5, 1, Verdict::Open),
            (5, 5, 5, Verdict::Fails),
            (0, 0, 1, Verdict::Open),
            (0, 0, 5, Verdict::Works),
            (4, 4, 29, Verdict::Open),
            (4, 4, 30, Verdict::Works),
        ] {
            let counts = ResponseCounts {
                requests,
                errors,
                abandoned: 0,
            };
            let verdict = judge(counts, Duration::from_secs(seconds));
            assert_eq!(verdict, expected, "{errors} of {requests} in {seconds} s");
        }
    }
}

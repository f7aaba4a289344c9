//! Derives each service's request rates from the router's counters, for the reports to the leader.

use std::{collections::BTreeMap, time::Duration};

use shoal_router::traffic::Counts;
use shoal_types::{ServiceId, wire::RequestRates};
use tokio::time::Instant;

use super::traffic::{Counters, Traffic, key};

/// Measures the requests between its calls.
#[derive(Clone)]
pub(crate) struct RequestMeter {
    pub(crate) traffic: Traffic,
    previous: Option<(Instant, Counters)>,
}

impl RequestMeter {
    pub(crate) fn new(traffic: Traffic) -> Self {
        Self {
            traffic,
            previous: None,
        }
    }

    /// Returns the rates of every routed service since the previous reading. The map is empty if they are unknown.
    pub(crate) async fn rates(&mut self) -> BTreeMap<ServiceId, RequestRates> {
        let mut rates = BTreeMap::new();
        let previous = self.previous.take();
        let Some((target, counters)) = self.traffic.read().await else {
            return rates;
        };
        if let Some(((since, before), router)) = previous.zip(target.router()) {
            for service in &router.services {
                let mut total = RequestRates::default();
                for assigned in &service.routes {
                    let key = key(service, assigned);
                    let of = |all: &Counters| all.get(&key).copied().unwrap_or_default();
                    let route = between(of(&before), of(&counters), since.elapsed());
                    total.requests += route.requests;
                    total.errors += route.errors;
                }
                rates.insert(service.id, total);
            }
        }
        self.previous = Some((Instant::now(), counters));
        rates
    }
}

/// Redirects and denied requests put no load on the service, so they do not count.
#[expect(clippy::cast_precision_loss, reason = "a rate need not be exact")]
fn between(mut before: Counts, after: Counts, elapsed: Duration) -> RequestRates {
    let total = |counts: &Counts| counts.responses.into_iter().fold(0, u64::saturating_add);
    // A new worker counts from zero.
    if total(&after) < total(&before) {
        before = Counts::default();
    }
    let local = after.local.saturating_sub(before.local);
    let requests = (total(&after) - total(&before)).saturating_sub(local);
    let errors = after.responses[4].saturating_sub(before.responses[4]);
    let seconds = elapsed.as_secs_f32().max(0.1);
    RequestRates {
        requests: requests as f32 / seconds,
        errors: errors as f32 / seconds,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_omit_local_responses_and_survive_a_new_worker() {
        let counts = |responses, local| Counts {
            responses,
            local,
            ..Counts::default()
        };
        let before = counts([0, 100, 10, 0, 2], 10);
        for (after, requests, errors) in [
            (before, 0.0, 0.0),
            (counts([0, 116, 50, 0, 6], 50), 10.0, 2.0),
            (counts([0, 8, 0, 0, 0], 0), 4.0, 0.0),
        ] {
            let rates = between(before, after, Duration::from_secs(2));
            assert_eq!(rates, RequestRates { requests, errors });
        }
    }
}

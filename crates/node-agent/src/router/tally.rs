//! Attributes the router's counters to services and their releases. No IO.

use std::{collections::BTreeMap, mem};

use shoal_router::traffic::{Counts, RouteKey};
use shoal_types::{
    ServiceId,
    wire::{Responses, RouterAssignment, TrafficReport, TrafficTotals},
};

#[derive(Default)]
pub(crate) struct Tally {
    /// The previous reading.
    counters: BTreeMap<RouteKey, Counts>,
    services: BTreeMap<ServiceId, Entry>,
}

#[derive(Default)]
struct Entry {
    release: u64,
    unreported: Responses,
    total: Responses,
}

impl Tally {
    /// Returns whether a release has begun, whose responses need a reading to start from.
    pub(super) fn is_behind(&self, router: &RouterAssignment) -> bool {
        router.services.iter().any(|service| {
            let entry = self.services.get(&service.id);
            entry.is_none_or(|entry| entry.release != service.release)
        })
    }

    pub(super) fn has_read(&self, counters: &BTreeMap<RouteKey, Counts>) -> bool {
        self.counters == *counters
    }

    /// Adds the responses since the previous reading. A service's first reading adds nothing,
    /// because the router may be much older than this daemon.
    pub(super) fn observe(
        &mut self,
        router: &RouterAssignment,
        counters: &BTreeMap<RouteKey, Counts>,
    ) {
        let mut known = mem::take(&mut self.services);
        for (key, after) in counters {
            if let Ok(id) = key.id.parse::<ServiceId>()
                && let Some(entry) = known.get_mut(&id)
            {
                let added = between(self.counters.get(key).copied().unwrap_or_default(), after);
                entry.unreported.merge(&added);
                entry.total.merge(&added);
            }
        }
        self.counters.clone_from(counters);

        for service in &router.services {
            let mut entry = known.remove(&service.id).unwrap_or_default();
            if entry.release != service.release {
                entry.release = service.release;
                entry.unreported = Responses::default();
            }
            self.services.insert(service.id, entry);
        }
    }

    pub(super) fn take_report(&mut self) -> TrafficReport {
        let entries = self.services.iter_mut();
        entries
            .map(|(id, entry)| (*id, (entry.release, mem::take(&mut entry.unreported))))
            .filter(|(_, (_, responses))| responses.requests > 0)
            .collect()
    }

    pub(super) fn totals(&self) -> TrafficTotals {
        self.services
            .iter()
            .map(|(id, entry)| (*id, entry.total))
            .collect()
    }
}

/// Redirects and denied requests say nothing about the service, so they do not count.
fn between(mut before: Counts, after: &Counts) -> Responses {
    let total = |counts: &Counts| counts.responses.into_iter().fold(0, u64::saturating_add);
    // A new worker counts from zero.
    if total(after) < total(&before) {
        before = Counts::default();
    }

    let mut local = after.local.saturating_sub(before.local);
    // A release that hangs until its clients give up must not seem to succeed.
    let abandoned = after.abandoned.saturating_sub(before.abandoned);
    let requests = (total(after) - total(&before))
        .saturating_sub(local)
        .saturating_sub(abandoned);
    let errors = after.responses[4].saturating_sub(before.responses[4]);
    // The router's own responses are taken to be the fastest.
    let latency = std::array::from_fn(|bucket| {
        let count = after.latency[bucket].saturating_sub(before.latency[bucket]);
        let own = count.min(local);
        local -= own;
        count - own
    });
    Responses {
        requests,
        errors: errors.min(requests),
        latency,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_types::wire::RoutedService;

    use super::*;

    #[test]
    fn abandoned_and_denied_requests_are_not_successes() {
        let counts = Counts {
            responses: [0, 1, 0, 30, 2],
            local: 10,
            abandoned: 20,
            latency: [13, 0, 0, 0, 0, 0, 0, 0, 0, 0, 20, 0, 0],
            ..Counts::default()
        };
        let sum = between(Counts::default(), &counts);
        assert_eq!((sum.requests, sum.errors), (3, 2));
        assert_eq!(sum.latency.iter().sum::<u64>() - sum.requests, 20);
    }

    #[test]
    fn a_report_has_only_the_responses_of_its_release() {
        let id = ServiceId::from_random([1; 17]);
        let mut tally = Tally::default();

        // The release, the router's successes and errors, the report, and the total.
        for (release, good, bad, reported, total) in [
            (1, 100, 0, None, 0),
            (1, 110, 0, Some((10, 0)), 10),
            (2, 150, 0, None, 50),
            (2, 150, 20, Some((20, 20)), 70),
            (2, 1, 2, Some((3, 2)), 73),
        ] {
            let router = RouterAssignment {
                services: vec![Arc::new(RoutedService {
                    release,
                    ..RoutedService::new(id, "web")
                })],
                ..RouterAssignment::default()
            };
            let key = RouteKey {
                id: id.to_string(),
                host: String::new(),
                path: String::new(),
            };
            let counts = Counts {
                responses: [0, good, 0, 0, bad],
                ..Counts::default()
            };
            assert_eq!(tally.is_behind(&router), reported.is_none());
            tally.observe(&router, &[(key, counts)].into());

            let report = tally.take_report().remove(&id);
            assert_eq!(report.map(|(_, sum)| (sum.requests, sum.errors)), reported);
            assert_eq!(tally.totals()[&id].requests, total);
        }
    }
}

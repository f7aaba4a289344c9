//! Sums the routers' counters since a first reading, and judges them. No IO.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    convert::AutoRollback,
    wire::{ResponseCounts, StackResponses},
};

/// Fewer errors may be chance, so they are judged only at the end.
const EARLY_ERRORS: u64 = 5;

#[derive(Default)]
pub(crate) struct Observation {
    rules: BTreeMap<String, AutoRollback>,
    sums: BTreeMap<String, ResponseCounts>,
    /// The newest counters, by node ID and service.
    counters: BTreeMap<(String, String), ResponseCounts>,
    /// The nodes that missed the first reading, or lost their counters.
    incomplete: BTreeSet<String>,
    last: StackResponses,
}

impl Observation {
    pub(crate) fn new(rules: BTreeMap<String, AutoRollback>, first: StackResponses) -> Self {
        let mut observation = Self {
            rules,
            ..Self::default()
        };
        observation.add(first);
        observation.incomplete.clear();
        observation
    }

    pub(crate) fn add(&mut self, reading: StackResponses) {
        for router in &reading.routers {
            for (service, now) in &router.services {
                let before = self
                    .counters
                    .insert((router.id.clone(), service.clone()), *now);
                let Some(before) = before.filter(|before| before.requests <= now.requests) else {
                    self.incomplete.insert(router.hostname.clone());
                    continue;
                };

                let sum = self.sums.entry(service.clone()).or_default();
                sum.requests = sum.requests.saturating_add(now.requests - before.requests);
                sum.errors = sum
                    .errors
                    .saturating_add(now.errors.saturating_sub(before.errors));
                sum.abandoned = sum
                    .abandoned
                    .saturating_add(now.abandoned.saturating_sub(before.abandoned));
            }
        }
        self.last = reading;
    }

    /// Returns the reason to roll back. Requests for a service without tasks are held before they
    /// fail, so such a service fails at the end even without errors.
    #[expect(clippy::cast_precision_loss, reason = "the counts are far below 2^52")]
    pub(crate) fn failure(&self, is_over: bool) -> Option<String> {
        self.rules.iter().find_map(|(name, rule)| {
            let ResponseCounts { requests, errors, abandoned } = self.sum(name);
            let received = requests.saturating_add(abandoned);
            let reason = if requests >= rule.min_requests
                && (is_over || errors >= EARLY_ERRORS)
                && errors as f64 * 100.0 >= rule.percent * requests as f64
            {
                format!(
                    "answered {errors} of {requests} requests with a status of 500 or above (error_rate: {}%)",
                    rule.percent
                )
            } else if is_over && self.last.unavailable.contains(name) {
                "has no running task".to_owned()
            } else if is_over && received >= rule.min_requests && abandoned > requests {
                // Some clients of a healthy service leave too, so `error_rate` would be too strict.
                format!("did not answer {abandoned} of {received} requests before the client left")
            } else {
                return None;
            };
            Some(format!("Automatic rollback: {name} {reason}. See: shoal service logs {name}"))
        })
    }

    /// Returns what has been verified, and what has not.
    pub(crate) fn findings(&self) -> (Vec<String>, Vec<String>) {
        let (mut verified, mut doubts) = (Vec::new(), Vec::new());
        let cause = if self.last.maintenance {
            " during maintenance"
        } else {
            ""
        };
        for (name, rule) in &self.rules {
            let ResponseCounts {
                requests, errors, ..
            } = self.sum(name);
            let (counted, needed) = (
                format!("{errors} of {requests} requests failed"),
                rule.min_requests,
            );
            let unverified = format!("the error rate of {name} is not verified");
            if requests >= needed {
                verified.push(format!("{name}: {counted}"));
            } else if requests == 0 {
                doubts.push(format!("{unverified}: no requests were answered{cause}"));
            } else {
                doubts.push(format!(
                    "{unverified}: {counted}{cause}, and min_requests is {needed}"
                ));
            }
        }

        let silent = self
            .last
            .routers
            .iter()
            .filter(|router| router.services.is_empty());
        let nodes: BTreeSet<&String> = silent
            .map(|router| &router.hostname)
            .chain(&self.incomplete)
            .collect();
        doubts.extend(
            nodes
                .iter()
                .map(|node| format!("the router on {node} did not report all its responses")),
        );
        (verified, doubts)
    }

    pub(super) fn sum(&self, service: &str) -> ResponseCounts {
        self.sums.get(service).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::wire::RouterResponses;

    use super::*;

    /// The requests and errors of the routers `a` and `b`.
    type Reading = [Option<(u64, u64)>; 2];

    fn observe(readings: &[Reading]) -> Observation {
        let mut readings = readings.iter().map(|counts| {
            let routers = ["a", "b"].into_iter().zip(counts).map(|(name, counts)| {
                let web = counts.map(|(requests, errors)| {
                    (
                        "web".to_owned(),
                        ResponseCounts {
                            requests,
                            errors,
                            abandoned: 0,
                        },
                    )
                });
                RouterResponses {
                    id: name.to_owned(),
                    hostname: name.to_owned(),
                    services: web.into_iter().collect(),
                }
            });
            StackResponses {
                routers: routers.collect(),
                ..StackResponses::default()
            }
        });

        let rules = [("web".to_owned(), "true".parse().unwrap())].into();
        let mut observation = Observation::new(rules, readings.next().unwrap());
        for reading in readings {
            observation.add(reading);
        }
        observation
    }

    #[test]
    fn only_responses_after_the_first_reading_decide() {
        let first = [Some((9000, 0)), Some((500, 500))];
        for (a, b, fails, is_verified) in [
            ((9010, 1), (510, 501), true, true),
            ((9010, 1), (510, 500), false, true),
            ((9019, 19), (500, 500), false, false),
            ((9000, 0), (500, 500), false, false),
        ] {
            let observation = observe(&[first, [Some(a), Some(b)]]);
            assert_eq!(observation.failure(false), None);
            assert_eq!(observation.failure(true).is_some(), fails, "{a:?} {b:?}");
            assert_eq!(
                observation.findings().1.is_empty(),
                is_verified,
                "{a:?} {b:?}"
            );
        }
    }

    #[test]
    fn a_router_that_missed_responses_is_named() {
        let old = Some((70, 70));
        for (b, is_named) in [
            ([old, None, old], false),
            ([None, old, old], true),
            ([old, old, None], true),
            ([old, old, Some((0, 0))], true),
        ] {
            let observation = observe(&[[Some((0, 0)), b[0]], [None, b[1]], [Some((30, 0)), b[2]]]);
            let (verified, doubts) = observation.findings();
            assert_eq!(verified, ["web: 0 of 30 requests failed"]);
            assert_eq!(doubts.concat().contains("router on b"), is_named, "{b:?}");
        }
    }

    #[test]
    fn a_release_that_hangs_fails_at_the_end() {
        for (requests, abandoned, fails) in [
            (0, 20, true),
            (30, 31, true),
            (0, 19, false),
            (30, 30, false),
        ] {
            let mut observation = observe(&[[Some((0, 0)), None]]);
            let mut reading = observation.last.clone();
            let counts = ResponseCounts {
                requests,
                errors: 0,
                abandoned,
            };
            reading.routers[0].services.insert("web".to_owned(), counts);
            observation.add(reading);

            assert_eq!(observation.failure(false), None);
            assert_eq!(observation.failure(true).is_some(), fails, "{counts:?}");
        }
    }

    #[test]
    fn a_service_without_tasks_fails_at_the_end() {
        let mut observation = observe(&[[None, None]]);
        observation.last.unavailable.push("web".to_owned());
        assert_eq!(observation.failure(false), None);
        assert!(
            observation
                .failure(true)
                .unwrap()
                .contains("no running task")
        );
    }
}

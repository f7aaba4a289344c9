//! The recent responses of each routed service, summed over the routers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use shoal_types::{
    ServiceId, Timestamp,
    wire::{Responses, TrafficReport},
};

const MEMORY: Duration = Duration::from_mins(5);
/// Silence does not show that errors have ended. This limit frees the samples of removed services.
const ERROR_MEMORY: Duration = Duration::from_hours(7 * 24);
/// Reports that arrive within this time share a sample.
const STEP: Duration = Duration::from_secs(5);
const MAX_SAMPLES: usize = 128;

/// Cloning copies one pointer. All times are monotonic.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentTraffic {
    pub(crate) now: Timestamp,
    /// Newest first.
    services: Arc<BTreeMap<ServiceId, Arc<Vec<Sample>>>>,
}

#[derive(Debug, Clone)]
pub(crate) struct Sample {
    at: Timestamp,
    pub(crate) release: u64,
    pub(crate) responses: Responses,
}

/// Returns whether a service's samples still describe it.
fn is_current(samples: &[Sample], now: Timestamp) -> bool {
    samples.first().is_some_and(|newest| {
        let has_errors = newest.responses.errors > 0;
        now.since(newest.at) < if has_errors { ERROR_MEMORY } else { MEMORY }
    })
}

impl RecentTraffic {
    pub(crate) fn insert(&mut self, report: TrafficReport, now: Timestamp) {
        self.now = now;
        let is_recent = |sample: &Sample| now.since(sample.at) < MEMORY;
        let services = Arc::make_mut(&mut self.services);
        services.retain(|_, samples| is_current(samples, now));

        for (id, (release, responses)) in report {
            let samples = Arc::make_mut(services.entry(id).or_default());
            if let Some(newest) = samples.first_mut()
                && newest.release == release
                && now.since(newest.at) < STEP
            {
                newest.responses.merge(&responses);
                continue;
            }

            samples.retain(is_recent);
            samples.truncate(MAX_SAMPLES - 1);
            samples.insert(
                0,
                Sample {
                    at: now,
                    release,
                    responses,
                },
            );
        }
    }

    /// Returns the samples of `service` with their ages, newest first.
    pub(crate) fn samples(&self, service: ServiceId) -> impl Iterator<Item = (Duration, &Sample)> {
        let samples = self.services.get(&service).into_iter();
        samples
            .filter(|samples| is_current(samples, self.now))
            .flat_map(|samples| samples.iter())
            .map(|sample| (self.now.since(sample.at), sample))
    }
}

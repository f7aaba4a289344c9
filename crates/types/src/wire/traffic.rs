//! The responses that routers count for each service. They are never stored in the cluster state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{ServiceId, metrics::Histogram};

/// Counts of responses. The maintenance page is not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Responses {
    /// The requests that needed a task.
    pub requests: u64,
    /// The part of `requests` with a status of 500 or above.
    pub errors: u64,
    /// The times until the response head, in the buckets of a [`Histogram`].
    pub latency: [u64; Histogram::BOUNDS_MS.len() + 1],
}

impl Responses {
    pub fn merge(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        for (own, other) in self.latency.iter_mut().zip(other.latency) {
            *own = own.saturating_add(other);
        }
    }
}

/// The responses since an agent's previous report, each with the
/// [release](super::RoutedService::release) that gave them.
pub type TrafficReport = BTreeMap<ServiceId, (u64, Responses)>;

/// The responses of every routed service since the agent started.
pub type TrafficTotals = BTreeMap<ServiceId, Responses>;

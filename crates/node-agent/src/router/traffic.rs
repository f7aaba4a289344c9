//! Reads the router's request counters, for `/metrics` and for the reports to the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use shoal_router::traffic::{Counts, RouteKey};
use shoal_types::{
    metrics::{Histogram, RouteTraffic},
    wire::{RouteAssignment, RoutedService, TrafficReport, TrafficTotals},
};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::timeout,
};

use super::{table::Target, tally::Tally};
use crate::measure::Measurements;

/// An unresponsive router must not delay a scrape or a report.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The counters of the routes that have had requests.
pub(super) type Counters = BTreeMap<RouteKey, Counts>;
/// A request to the router's loop. The reply is `None` if no worker can report its counters.
pub(crate) type Read = oneshot::Sender<Option<Counters>>;

/// A handle to the counters of this node's router.
#[derive(Clone)]
pub(crate) struct Traffic {
    reads: mpsc::Sender<Read>,
    /// The router's loop updates it with every reading.
    pub(super) tally: Arc<Mutex<Tally>>,
    /// Every reading also passes the new requests on to these.
    pub(super) measurements: Arc<Measurements>,
    targets: watch::Receiver<Option<Target>>,
}

impl Traffic {
    /// Returns the handle, and the requests that the router's loop must answer.
    pub(crate) fn new(
        targets: watch::Receiver<Option<Target>>,
        measurements: Arc<Measurements>,
    ) -> (Self, mpsc::Receiver<Read>) {
        let (reads, requests) = mpsc::channel(4);
        (
            Self {
                reads,
                tally: Arc::default(),
                measurements,
                targets,
            },
            requests,
        )
    }

    /// Returns the current totals of every routed service, or none if no router answers.
    pub(crate) async fn totals(&self) -> TrafficTotals {
        let reading = self.read().await;
        reading
            .map(|_| self.tally.lock().totals())
            .unwrap_or_default()
    }

    /// Passes the router's newest requests on to the node's measurements.
    pub(crate) async fn collect(&self) {
        self.read().await;
    }

    pub(crate) fn take_report(&self) -> TrafficReport {
        self.tally.lock().take_report()
    }

    /// Returns the totals of every assigned route. The list is empty if no router answers.
    pub(crate) async fn routes(&self) -> Vec<RouteTraffic> {
        let Some((target, counters)) = self.read().await else {
            return Vec::new();
        };
        let mut routes = Vec::new();
        for service in target.router().iter().flat_map(|router| &router.services) {
            for assigned in &service.routes {
                let key = key(service, assigned);
                let counts = counters.get(&key).copied().unwrap_or_default();
                routes.push(RouteTraffic {
                    service: service.name.clone(),
                    host: key.host,
                    path: key.path,
                    responses: counts.responses,
                    latency: Histogram {
                        buckets: counts.latency,
                        sum: Duration::from_micros(counts.latency_us),
                    },
                });
            }
        }
        routes
    }

    /// Workers are not trusted, so callers take all names from the target and only numbers from the counters.
    pub(super) async fn read(&self) -> Option<(Target, Counters)> {
        let target = self.targets.borrow().clone();
        let target = target.filter(|target| target.router().is_some())?;
        let (reply, replied) = oneshot::channel();
        let exchange = async {
            self.reads.send(reply).await.ok()?;
            replied.await.ok()?
        };
        Some((target, timeout(READ_TIMEOUT, exchange).await.ok()??))
    }
}

pub(super) fn key(service: &RoutedService, assigned: &RouteAssignment) -> RouteKey {
    RouteKey {
        id: service.id.to_string(),
        host: assigned.route.host.clone(),
        path: assigned.route.path.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_router_uses_the_buckets_of_the_histogram() {
        assert_eq!(
            shoal_router::traffic::LATENCY_BOUNDS_MS,
            Histogram::BOUNDS_MS
        );
    }
}

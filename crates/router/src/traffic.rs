//! Request counters for each route.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Instant, UNIX_EPOCH};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_measure::{Recorder, Request};

use crate::client::request::Head;
use crate::table::Route;

/// The inclusive upper bounds of the latency buckets, in milliseconds.
pub const LATENCY_BOUNDS_MS: [u64; 12] =
    [1, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];
const BUCKETS: usize = LATENCY_BOUNDS_MS.len() + 1;

/// Identifies a route across tables.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RouteKey {
    pub id: String,
    pub host: String,
    pub path: String,
}

impl RouteKey {
    pub(crate) fn of(route: &Route) -> Self {
        Self {
            id: route.id.clone(),
            host: route.host.clone(),
            path: route.path.clone(),
        }
    }
}

/// The requests of one route since it entered the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    /// The responses in each status class, from 1xx to 5xx. A client that left before the response counts as 4xx.
    pub responses: [u64; 5],
    /// The responses that needed no backend, such as redirects and denied requests.
    pub local: u64,
    /// The other requests whose client left before the response.
    #[serde(default)]
    pub abandoned: u64,
    /// The times until the response head, by bucket. The last bucket has the times above all bounds.
    pub latency: [u64; BUCKETS],
    /// The sum of those times in microseconds.
    pub latency_us: u64,
}

/// The live form of [`Counts`], shared by all threads.
#[derive(Default)]
pub(crate) struct Counters {
    /// The route's ID.
    id: String,
    responses: [AtomicU64; 5],
    local: AtomicU64,
    abandoned: AtomicU64,
    latency: [AtomicU64; BUCKETS],
    latency_us: AtomicU64,
}

impl Counters {
    pub(crate) fn of(key: &RouteKey) -> Self {
        Self {
            id: key.id.clone(),
            ..Self::default()
        }
    }

    pub(crate) fn read(&self) -> Counts {
        let load = |counter: &AtomicU64| counter.load(Relaxed);
        Counts {
            responses: self.responses.each_ref().map(load),
            local: load(&self.local),
            abandoned: load(&self.abandoned),
            latency: self.latency.each_ref().map(load),
            latency_us: load(&self.latency_us),
        }
    }
}

/// One request until its response head. It is counted when it is dropped, unless it matched no route.
pub(crate) struct Measurement<'a> {
    head: &'a Head,
    /// That of the serving thread.
    recorder: &'a Mutex<Recorder>,
    start: Instant,
    route: Option<Arc<Counters>>,
    pub(crate) needs_backend: bool,
    /// 499 until there is a response, as in the access log.
    pub(crate) status: u16,
}

impl<'a> Measurement<'a> {
    pub(crate) fn start(head: &'a Head, recorder: &'a Mutex<Recorder>) -> Self {
        Self {
            head,
            recorder,
            start: Instant::now(),
            route: None,
            needs_backend: false,
            status: 499,
        }
    }

    /// Keeps the request out of the counters.
    pub(crate) fn discard(&mut self) {
        self.route = None;
    }

    /// Selects the route that the request counts for.
    pub(crate) fn assign(&mut self, route: &Arc<Counters>) {
        if !self.route.as_ref().is_some_and(|r| Arc::ptr_eq(r, route)) {
            self.route = Some(route.clone());
        }
    }
}

impl Drop for Measurement<'_> {
    fn drop(&mut self) {
        let Some(route) = &self.route else { return };
        let time = self.start.elapsed();
        // This comes first, because the daemon asks for the paths only if the counters have changed.
        if self.needs_backend {
            let request = Request {
                method: self.head.parts.method.as_str(),
                path: self.head.parts.uri.path(),
                status: self.status,
                time,
                id: self.head.id.as_str(),
            };
            let now = || UNIX_EPOCH.elapsed().unwrap_or_default();
            self.recorder.lock().record(&route.id, &request, now);
        }

        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let bucket = LATENCY_BOUNDS_MS.partition_point(|bound| bound * 1000 < micros);
        let class = usize::from(self.status / 100).clamp(1, 5);
        route.responses[class - 1].fetch_add(1, Relaxed);
        route.latency[bucket].fetch_add(1, Relaxed);
        route.latency_us.fetch_add(micros, Relaxed);
        if !self.needs_backend {
            route.local.fetch_add(1, Relaxed);
        } else if self.status == 499 {
            route.abandoned.fetch_add(1, Relaxed);
        }
    }
}

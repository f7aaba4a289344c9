//! Counts the API's requests for `/metrics`.

use std::{collections::BTreeMap, time::Duration};

use http::{Method, StatusCode};
use parking_lot::Mutex;
use shoal_types::metrics::Histogram;

/// The requests for one entry of the route table.
#[derive(Debug, Clone)]
pub(crate) struct EndpointCounts {
    pub(crate) method: Method,
    /// The path as in the table, so clients cannot create new series.
    pub(crate) path: &'static str,
    pub(crate) responses: BTreeMap<StatusCode, u64>,
    pub(crate) latency: Histogram,
}

/// The endpoints that have had requests, sorted by path and method.
#[derive(Debug, Default)]
pub(crate) struct RequestCounts(Mutex<Vec<EndpointCounts>>);

impl RequestCounts {
    pub(crate) fn record(
        &self,
        method: &Method,
        path: &'static str,
        status: StatusCode,
        time: Duration,
    ) {
        let mut all = self.0.lock();
        let found =
            all.binary_search_by(|e| (e.path, e.method.as_str()).cmp(&(path, method.as_str())));
        let index = found.unwrap_or_else(|index| {
            let endpoint = EndpointCounts {
                method: method.clone(),
                path,
                responses: BTreeMap::new(),
                latency: Histogram::default(),
            };
            all.insert(index, endpoint);
            index
        });
        *all[index].responses.entry(status).or_default() += 1;
        all[index].latency.observe(time);
    }

    pub(crate) fn read(&self) -> Vec<EndpointCounts> {
        self.0.lock().clone()
    }
}

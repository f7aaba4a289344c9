//! The requests of a service in some period.

use std::{cmp::Reverse, collections::BTreeMap, mem, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    latency::Latency,
    path::{self, OTHER},
    shelf::{Retention, Sum},
};

/// The most groups of paths that a service has in any period.
pub const MAX_PATHS: usize = 128;
/// The number of the slowest requests that are kept, and that of the newest failed ones.
pub const MAX_SAMPLES: usize = 10;

pub const RETENTION: Retention = Retention {
    fine: 60,
    fine_age: 3 * 3600,
    coarse: 3600,
    age: 14 * 86_400,
    max_bytes: 64 << 20,
};

/// The requests of a project, by the name of the service.
pub type Services = BTreeMap<String, Requests>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Requests {
    /// By the name of the group.
    pub paths: BTreeMap<String, Counts>,
    /// The slowest comes first.
    pub slowest: Vec<Sample>,
    /// The newest comes first.
    pub failed: Vec<Sample>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The times of all requests.
    pub latency: Latency,
    /// The number of responses with a status of 500 or above.
    pub errors: u64,
    /// A router has seen the group repeatedly, so a burst of new paths does not displace it.
    pub is_established: bool,
}

/// One request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// The start of the request.
    pub at_millis: u64,
    pub micros: u64,
    pub status: u16,
    /// The name of its group.
    pub path: String,
    pub id: String,
}

impl Counts {
    pub fn add(&mut self, other: &Self) {
        self.latency.merge(&other.latency);
        self.errors = self.errors.saturating_add(other.errors);
        self.is_established |= other.is_established;
    }

    /// The groups with the highest rank are kept. One slow or failed request outweighs many others.
    fn rank(&self) -> (bool, u128) {
        let slowness = self.latency.total().as_millis() / 100;
        let count = u128::from(self.latency.count()) + 10 * u128::from(self.errors);
        (self.is_established, count + slowness)
    }
}

impl Requests {
    /// Returns the sum over all paths.
    pub fn total(&self) -> Counts {
        let mut total = Counts::default();
        for counts in self.paths.values() {
            total.add(counts);
        }
        total
    }

    /// Returns whether a request of this duration is among the slowest.
    pub(crate) fn is_slow(&self, time: Duration) -> bool {
        let least = self.slowest.get(MAX_SAMPLES - 1);
        least.is_none_or(|least| time.as_micros() > least.micros.into())
    }

    pub(crate) fn sort_samples(&mut self) {
        self.slowest.sort_by_key(|own| Reverse(own.micros));
        self.slowest.truncate(MAX_SAMPLES);
        self.failed.sort_by_key(|own| Reverse(own.at_millis));
        self.failed.truncate(MAX_SAMPLES);
    }

    /// Merges the least important groups into their parents, and then into [`OTHER`], until at
    /// most [`MAX_PATHS`] remain. No request is lost.
    pub(crate) fn prune(&mut self) {
        const KEPT: usize = MAX_PATHS * 3 / 4;

        if self.paths.len() <= MAX_PATHS {
            return;
        }
        let mut kept = ranked(mem::take(&mut self.paths));
        let mut parents = BTreeMap::<String, Counts>::new();
        for (name, counts) in kept.drain(KEPT..) {
            parents.entry(path::parent(&name)).or_default().add(&counts);
        }

        self.paths.extend(kept);
        for (name, counts) in ranked(parents) {
            let has_room = self.paths.len() < MAX_PATHS - 1 || self.paths.contains_key(&name);
            let name = if has_room { name } else { OTHER.to_owned() };
            self.paths.entry(name).or_default().add(&counts);
        }
    }
}

fn ranked(paths: BTreeMap<String, Counts>) -> Vec<(String, Counts)> {
    let mut paths = Vec::from_iter(paths);
    paths.sort_by_cached_key(|(_, counts)| Reverse(counts.rank()));
    paths
}

impl Sum for Requests {
    fn absorb(&mut self, other: Self) {
        for (name, counts) in other.paths {
            self.paths.entry(name).or_default().add(&counts);
        }
        self.prune();
        self.slowest.extend(other.slowest);
        self.failed.extend(other.failed);
        self.sort_samples();
    }
}

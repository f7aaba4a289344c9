//! Counts the tasks and bytes that users have asked the managers to store.

use std::io;

use serde::Serialize;
use shoal_types::{
    object::AnyNamed,
    spec::{ServiceMode, ServiceSpec},
};

use super::State;
use crate::ObjectChange;

/// The part of a task's spec that [`Demand::tasks`] already accounts for.
const ORDINARY_SPEC_BYTES: u64 = 4 << 10;

/// The tasks and bytes that the cluster's specs need once all of their tasks exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Demand {
    pub tasks: u64,
    pub bytes: u64,
}

/// The sums behind [`State::demand`]. They are wide enough for any number of the largest specs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Totals {
    tasks: i128,
    bytes: i128,
    /// The share of the global services.
    tasks_per_node: i128,
    bytes_per_node: i128,
}

impl State {
    pub fn demand(&self) -> Demand {
        let nodes = i128::try_from(self.nodes.len()).unwrap_or(0);
        let sum = |fixed, per_node| u64::try_from(fixed + nodes * per_node).unwrap_or(u64::MAX);
        Demand {
            tasks: sum(self.totals.tasks, self.totals.tasks_per_node),
            bytes: sum(self.totals.bytes, self.totals.bytes_per_node),
        }
    }
}

impl Totals {
    pub(super) fn note(&mut self, change: &ObjectChange) {
        match change {
            ObjectChange::Service { before, after } => {
                let [old, new] = [before, after].map(|own| own.as_ref().map(|own| &own.spec));
                if old != new {
                    self.add_service(old, -1);
                    self.add_service(new, 1);
                }
            }
            ObjectChange::Network { before, after } => {
                let [old, new] = [before, after].map(|own| own.as_ref().map(|own| size(&own.spec)));
                self.bytes += new.unwrap_or(0) - old.unwrap_or(0);
            }
            ObjectChange::Named { before, after } => {
                let [old, new] = [before, after].map(|own| own.as_ref().map_or(0, file_size));
                self.bytes += new - old;
            }
            ObjectChange::Cluster { .. }
            | ObjectChange::Node { .. }
            | ObjectChange::Task { .. } => {}
        }
    }

    fn add_service(&mut self, spec: Option<&ServiceSpec>, sign: i128) {
        let Some(spec) = spec else {
            return;
        };
        // The log and the snapshots have a copy of the spec for each task.
        let bytes = size(spec);
        let per_task = (bytes - i128::from(ORDINARY_SPEC_BYTES)).max(0);
        // An update keeps the previous spec too.
        self.bytes += sign * 2 * bytes;

        let tasks = match spec.mode {
            ServiceMode::Replicated { replicas } => {
                let autoscale = spec.extensions.autoscale.as_ref();
                autoscale.map_or(replicas, |own| own.bound(u64::MAX))
            }
            // A job keeps the record of each completed task.
            ServiceMode::ReplicatedJob {
                total_completions, ..
            } => total_completions,
            ServiceMode::Global | ServiceMode::GlobalJob => {
                self.tasks_per_node += sign;
                self.bytes_per_node += sign * per_task;
                0
            }
        };
        self.tasks += sign * i128::from(tasks);
        self.bytes += sign * i128::from(tasks) * per_task;
    }
}

/// Returns the size of a secret or config. The other kinds of named objects are small.
fn file_size(object: &AnyNamed) -> i128 {
    let data = match object {
        AnyNamed::Secret(secret) => &secret.body.data,
        AnyNamed::Config(config) => &config.body.data,
        _small => return 0,
    };
    i128::try_from(data.len()).unwrap_or(0) + size(object.labels())
}

/// Returns the length of `value` in JSON.
fn size(value: &impl Serialize) -> i128 {
    struct Counter(usize);
    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut counter = Counter(0);
    // An error would end the count at the same place each time, so the totals stay consistent.
    drop(serde_json::to_writer(&mut counter, value));
    i128::try_from(counter.0).unwrap_or(0)
}

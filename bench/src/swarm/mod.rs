//! Service cases. Both sides receive the same Engine API requests.

pub(crate) mod daemon;
pub(crate) mod workload;

pub(crate) use workload::{Plan, measure, measure_sampling};

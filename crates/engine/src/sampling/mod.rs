//! Samples the usage of running containers at a fixed interval, and keeps a day of it in memory.

pub(crate) mod history;
mod sampler;
pub(crate) mod store;

//! The lines that follow the steps of a plan.

use std::collections::BTreeMap;

use super::existing;

#[derive(Default)]
pub(crate) struct Notes {
    /// Lines about the volumes whose data was carried over from another name.
    pub(crate) carried: Vec<String>,
    /// Lines for any plan that changes something.
    pub(crate) changing: Vec<String>,
    /// Lines that the plan of a routine release omits.
    pub(crate) standing: Vec<String>,
    /// Lines for a plan that creates or changes a service, by the name of that service.
    pub(crate) by_service: BTreeMap<String, Vec<String>>,
    /// Lines about protected volumes.
    pub(crate) protection: Vec<String>,
    /// The defaults that differ from `stack deploy`.
    pub(crate) defaults: Vec<String>,
    /// The image of each desired service before it was pinned, by the name of that service.
    pub(crate) images: BTreeMap<String, String>,
    pub(crate) cluster: existing::Cluster,
    /// See [`Survey::sees_cluster`](crate::engine::run::survey::Survey::sees_cluster).
    pub(crate) sees_cluster: bool,
}

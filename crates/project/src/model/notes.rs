//! The lines that follow the steps of a plan.

use std::collections::BTreeMap;

use super::existing;

#[derive(Default)]
pub struct Notes {
    /// Lines about the volumes whose data was carried over from another name.
    pub carried: Vec<String>,
    /// Lines for any plan that changes something.
    pub changing: Vec<String>,
    /// Lines that the plan of a routine release omits.
    pub standing: Vec<String>,
    /// Lines for a plan that creates or changes a service, by the name of that service.
    pub by_service: BTreeMap<String, Vec<String>>,
    /// Lines about protected volumes.
    pub protection: Vec<String>,
    /// The defaults that differ from `stack deploy`.
    pub defaults: Vec<String>,
    /// The image of each desired service before it was pinned, by the name of that service.
    pub images: BTreeMap<String, String>,
    pub cluster: existing::Cluster,
    /// See [`Survey::sees_cluster`](crate::run::survey::Survey::sees_cluster).
    pub sees_cluster: bool,
}

//! Recognises a private service whose Traefik labels an earlier release has ignored.
//!
//! Later releases understand more labels, so publishing such a service is a hazard.

use shoal_api_types::{convert::traefik, wire::ServiceSpec};

use crate::model::spec;

/// Returns whether release 0.4.0 ignores the Traefik labels of the service's container.
pub(crate) fn has_newer_labels(spec: &ServiceSpec) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| traefik::routes_before_changes(&container.labels).is_err())
}

pub(crate) fn is_dormant(spec: &ServiceSpec) -> bool {
    spec::routes(spec).is_empty() && has_newer_labels(spec)
}

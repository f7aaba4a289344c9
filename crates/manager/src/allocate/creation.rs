//! Builds the change that creates a service, including its endpoint when no address or port has to be allocated.

use shoal_raft_store::Change;
use shoal_types::{
    ServiceId,
    object::Endpoint,
    spec::{EndpointMode, ServiceSpec},
};

use super::ports::publishes_ingress;

/// Returns the change that creates a service. If no address or port has to be allocated, the change includes the service's
/// endpoint, so that the leader does not need a second command to add it.
pub(crate) fn creation(id: ServiceId, spec: ServiceSpec) -> Change {
    let endpoint = obvious_endpoint(&spec).map(Box::new);
    let spec = Box::new(spec);
    match endpoint {
        Some(endpoint) => Change::CreateServiceWith { id, spec, endpoint },
        None => Change::CreateService { id, spec },
    }
}

/// Returns the endpoint of a new service if no address or port number has to be allocated.
pub(super) fn obvious_endpoint(spec: &ServiceSpec) -> Option<Endpoint> {
    let addressed = spec.endpoint.mode == EndpointMode::Vip && !spec.task.networks.is_empty();
    let chooses = addressed || publishes_ingress(&spec.endpoint.ports);
    (!chooses).then(|| Endpoint {
        mode: spec.endpoint.mode,
        ports: spec.endpoint.ports.clone(),
        virtual_ips: Vec::new(),
    })
}

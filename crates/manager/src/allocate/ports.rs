//! Allocates a service's published ports.

use shoal_raft_store::State;
use shoal_types::{
    object::Service,
    spec::{PortConfig, PublishMode, ServiceSpec},
};

use super::error::{AllocateError, DYNAMIC_PORTS};

pub(crate) fn publishes_ingress(ports: &[PortConfig]) -> bool {
    ports.iter().any(|port| port.mode == PublishMode::Ingress)
}

/// Returns the spec's ports. A port without a published number keeps its current one, or gets a free one.
pub(super) fn ports(
    state: &State,
    service: &Service,
    old: &[PortConfig],
) -> Result<Vec<PortConfig>, AllocateError> {
    let spec: &ServiceSpec = &service.spec;
    let named = |port: &PortConfig| {
        let mut all = spec.endpoint.ports.iter();
        all.any(|p| {
            p.mode == PublishMode::Ingress
                && p.protocol == port.protocol
                && p.published == port.published
        })
    };
    let mut ports: Vec<PortConfig> = Vec::new();
    for wanted in &spec.endpoint.ports {
        let mut port = wanted.clone();
        if port.mode == PublishMode::Ingress && port.published == 0 {
            let taken = |candidate: &PortConfig, ports: &[PortConfig]| {
                named(candidate)
                    || ports.iter().any(|p| {
                        p.mode == PublishMode::Ingress
                            && p.protocol == candidate.protocol
                            && p.published == candidate.published
                    })
            };
            let same = |o: &&PortConfig| {
                let bare = PortConfig {
                    published: 0,
                    ..(*o).clone()
                };
                bare == *wanted && !taken(o, &ports)
            };
            if let Some(kept) = old.iter().find(same) {
                port.published = kept.published;
            } else {
                let free = DYNAMIC_PORTS.into_iter().find(|number| {
                    let candidate = PortConfig {
                        published: *number,
                        ..port.clone()
                    };
                    let owner = state.port_owner(port.protocol, *number);
                    owner.is_none_or(|owner| owner == service.id) && !taken(&candidate, &ports)
                });
                port.published = free.ok_or(AllocateError::NoPort {
                    protocol: port.protocol,
                    target: port.target,
                })?;
            }
        }
        ports.push(port);
    }
    Ok(ports)
}

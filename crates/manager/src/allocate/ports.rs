//! Allocates a service's published ports.

use shoal_raft_store::State;
use shoal_types::{
    object::Service,
    spec::{PortConfig, PublishMode},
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
    let requested = service.ports();
    let mut ports: Vec<PortConfig> = Vec::new();
    for wanted in requested {
        let mut port = wanted.clone();
        if port.mode == PublishMode::Ingress && port.published == 0 {
            let PortConfig {
                protocol, target, ..
            } = *wanted;
            let is_unused = |number: u16| {
                let mut own = requested.iter().chain(&ports);
                !own.any(|p| {
                    p.mode == PublishMode::Ingress
                        && p.protocol == protocol
                        && p.published == number
                })
            };
            let is_free = |number: &u16| {
                let owner = state.port_owner(protocol, *number);
                owner.is_none_or(|owner| owner == service.id) && is_unused(*number)
            };
            let kept = old.iter().find(|old| {
                let unnumbered = PortConfig {
                    published: 0,
                    ..(*old).clone()
                };
                unnumbered == *wanted && is_unused(old.published)
            });
            let kept = kept.map(|old| old.published);
            let number = kept.or_else(|| DYNAMIC_PORTS.into_iter().find(is_free));
            port.published = number.ok_or(AllocateError::NoPort { protocol, target })?;
        }
        ports.push(port);
    }
    Ok(ports)
}

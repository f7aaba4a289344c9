//! Translates the Compose keys that decide what a container can reach, and who can reach it, into
//! networks, ports and `shoal.container.*` labels.

pub mod container;
pub mod facts;
pub(crate) mod gpu_requests;
pub(crate) mod gpus;
pub(crate) mod network_mode;
pub(crate) mod ports;
#[cfg(test)]
mod tests;
pub(crate) mod translator;

use std::collections::BTreeMap;

use shoal_compose::{Loaded, Port, Service};

use self::translator::Translator;
use crate::model::stack::Stack;

pub use self::facts::Facts;

pub fn apply(loaded: &mut Loaded, facts: &Facts) {
    let (project, stack) = (&mut loaded.project, Stack(&loaded.name));

    for (name, service) in &mut project.services.0 {
        let mut translator = Translator {
            name,
            service,
            stack: &stack,
            facts,
            report: &mut loaded.report,
        };
        translator.network_mode(&mut project.networks);
        translator.network_options(&project.networks);
        translator.ports(&project.networks);
        translator.names(&project.networks);
        translator.gpus();
        translator.container();
        translator.profiles(&loaded.directory);
    }

    network_mode::keep_together(&mut project.services.0, &stack);
}

/// Returns whether a port of `service` names a host address that limits who can reach it.
pub fn has_private_ports(service: &Service) -> bool {
    service.ports.0.iter().any(is_private)
}

fn is_private(port: &Port) -> bool {
    !port.host_ip.is_empty()
        && facts::address(&port.host_ip).is_none_or(|own| !own.is_unspecified())
}

/// Applies only the host addresses of ports, for `stack deploy`. Swarm ignores them, which opens a
/// port that the file restricts.
pub fn apply_port_addresses(loaded: &mut Loaded, stack: &Stack<'_>, facts: &Facts) {
    for (name, service) in &mut loaded.project.services.0 {
        if has_private_ports(service) {
            let mut translator = Translator {
                name,
                service,
                stack,
                facts,
                report: &mut loaded.report,
            };
            // In Swarm, an internal network does not affect published ports.
            translator.ports(&BTreeMap::new());
        }
    }
}

//! The ports that a task publishes in host mode.

use shoal_engine::blueprint::PortBinding;
use shoal_types::{
    object::Task,
    spec::{PortConfig, PublishMode},
};

/// Returns the task's host-mode ports. A task on the host network needs none.
pub(crate) fn wanted(task: &Task) -> impl Iterator<Item = &PortConfig> {
    let ports = task.endpoint.ports.iter();
    ports.filter(|port| port.mode == PublishMode::Host && !task.spec.host_network)
}

/// Returns the binding that reserves a port. A port with several addresses is reserved on all.
pub(crate) fn binding(task: &Task, port: &PortConfig) -> PortBinding {
    let options = &task.spec.extensions.options;
    let addresses = options
        .addresses_of_allocated(port, &task.endpoint.ports)
        .unwrap_or_default();
    PortBinding {
        protocol: port.protocol,
        target: port.target,
        host_ip: addresses.first().copied().filter(|_| addresses.len() == 1),
        published: port.published,
        last: port.published,
    }
}

/// Fills in the host port numbers that were reserved.
pub(crate) fn numbered(mut ports: Vec<PortConfig>, taken: &[PortBinding]) -> Vec<PortConfig> {
    for (port, taken) in ports.iter_mut().zip(taken) {
        port.published = taken.published;
    }
    ports
}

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

pub(crate) fn binding(port: &PortConfig) -> PortBinding {
    PortBinding {
        protocol: port.protocol,
        target: port.target,
        host_ip: None,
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

//! Converts tasks to Docker's JSON.

use shoal_api_types::convert::{
    created, generic_resources, port_config, task_spec_out, updated, version,
};
use shoal_types::{
    NetworkId,
    object::{Network, Task, TaskSlot},
    spec::ServiceMode,
};

use super::network::swarm_network;
use crate::wire;

/// `network` finds a network that a task is attached to; `mode` is that of its service, if it still exists.
pub(crate) fn task<'a>(
    task: &Task,
    mode: Option<ServiceMode>,
    network: &dyn Fn(NetworkId) -> Option<&'a Network>,
) -> wire::Task {
    let job = mode.is_some_and(ServiceMode::is_job);
    let status = &task.status;
    wire::Task {
        id: task.id.to_string(),
        version: version(&task.meta),
        created_at: created(&task.meta),
        updated_at: updated(&task.meta),
        // Docker leaves a task's name empty, and clients derive it from the service and the slot.
        name: String::new(),
        labels: wire::Map::new(),
        spec: task_spec_out(&task.spec, false),
        service_id: task.service.to_string(),
        slot: match task.slot {
            TaskSlot::Slot(slot) => slot.0,
            TaskSlot::Node(_) => 0,
        },
        node_id: task
            .meant_node()
            .map(|node| node.to_string())
            .unwrap_or_default(),
        status: wire::TaskStatus {
            timestamp: status.at.into(),
            state: status.state.as_str().into(),
            message: status.message.to_string(),
            err: status.err.clone(),
            container_status: status.container.as_ref().map(|c| wire::ContainerStatus {
                container_id: c.id.to_string(),
                pid: c.pid,
                exit_code: c.exit_code,
            }),
            port_status: wire::PortStatus {
                ports: status.ports.iter().map(port_config).collect(),
            },
        },
        desired_state: task.desired.as_state().as_str().into(),
        networks_attachments: task
            .attachments
            .iter()
            .map(|attachment| {
                let found = network(attachment.network);
                let prefix = found.map_or(32, |n| n.subnet.prefix());
                let v4 = format!("{}/{prefix}", attachment.addr);
                let v6 = found.and_then(|network| {
                    let prefix = network.spec.extensions.subnet6?.prefix();
                    Some(format!("{}/{prefix}", network.addr6(attachment.addr)?))
                });
                wire::NetworkAttachment {
                    network: found.map_or_else(
                        || wire::SwarmNetwork {
                            id: attachment.network.to_string(),
                            ..wire::SwarmNetwork::default()
                        },
                        swarm_network,
                    ),
                    // With `ConfigFrom`, only the task's node knows the addresses.
                    addresses: if found.is_some_and(|n| n.spec.is_configured_per_node()) {
                        Vec::new()
                    } else {
                        std::iter::once(v4).chain(v6).collect()
                    },
                }
            })
            .collect(),
        generic_resources: generic_resources(&task.generic),
        job_iteration: job.then_some(wire::Version {
            index: match task.extensions.run {
                0 => task.spec_version.0,
                run => run,
            },
        }),
        volumes: None,
    }
}

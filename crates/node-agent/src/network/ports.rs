//! The host ports that are published for services and tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_engine::{
    container::ports::protocol,
    datapath::{HostPort, NetworkState, PortUser, Published, PublishedTarget},
};
use shoal_types::{
    TaskId,
    object::Task,
    spec::PortConfig,
    wire::{Assignments, NetworkAssignment, PublishedPort},
};

pub(super) fn ingress_ports(network: &NetworkAssignment) -> impl Iterator<Item = Published> {
    network.services.iter().flat_map(|service| {
        let vip = service.virtual_ip;
        service.published.iter().filter_map(move |port| {
            Some(Published {
                protocol: protocol(port.protocol),
                host_ip: None,
                port: port.published,
                to: PublishedTarget::Vip {
                    addr: vip?,
                    port: port.target,
                },
            })
        })
    })
}

/// Returns the ports that are published for services.
pub(crate) fn published(networks: &[NetworkState]) -> BTreeSet<HostPort> {
    let ports = networks.iter().flat_map(|network| &network.published);
    ports
        .filter(|port| is_of_service(port))
        .map(|port| (port.protocol, port.port))
        .collect()
}

/// Removes the published ports that other programs on the host already use.
pub(crate) fn skip_taken(networks: &mut [NetworkState], taken: &BTreeMap<HostPort, PortUser>) {
    for network in networks {
        let is_taken = |port: &Published| taken.contains_key(&(port.protocol, port.port));
        let published = &mut network.published;
        published.retain(|port| !is_of_service(port) || !is_taken(port));
    }
}

/// Host-mode ports are bound by the task's worker.
fn is_of_service(port: &Published) -> bool {
    matches!(port.to, PublishedTarget::Vip { .. })
}

/// Explains which ports of a task's service are not published on this node. Empty if all are.
pub(crate) fn unpublished(
    task: &Task,
    set: &Assignments,
    taken: &BTreeMap<HostPort, PortUser>,
) -> String {
    let networks = set.networks.iter().filter(|network| network.ingress);
    let services = networks.flat_map(|network| &network.services);
    let ports = services
        .filter(|service| service.id == task.service)
        .flat_map(|service| &service.published);
    let why = |port: &PublishedPort| {
        let port = (protocol(port.protocol), port.published);
        taken.get(&port).map(|user| not_published(port, user))
    };
    ports.filter_map(why).collect::<Vec<_>>().join("; ")
}

pub(crate) fn not_published((protocol, port): HostPort, user: &PortUser) -> String {
    format!("port {port}/{protocol} is not published on this node: it is in use by {user}")
}

/// Ports in host mode of tasks whose first network is this one.
pub(super) fn host_ports(
    network: &NetworkAssignment,
    tasks: &[Arc<Task>],
    ports: &BTreeMap<TaskId, Vec<PortConfig>>,
) -> impl Iterator<Item = Published> {
    let here = tasks.iter().filter_map(|task| {
        let first = task
            .attachments
            .first()
            .filter(|first| first.network == network.id)?;
        let serves = task.desired.wants_run() && !task.status.state.is_terminal();
        serves.then_some((task, first.addr))
    });
    here.flat_map(|(task, addr)| {
        let ports = ports.get(&task.id).map_or(&[][..], Vec::as_slice);
        ports.iter().map(move |port| Published {
            protocol: protocol(port.protocol),
            host_ip: None,
            port: port.published,
            to: PublishedTarget::Container {
                addr,
                port: port.target,
            },
        })
    })
}

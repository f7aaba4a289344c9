//! The host ports that are published for services and tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use shoal_engine::datapath::{
    HostBinding, HostPort, NetworkState, PortUser, Published, PublishedTarget,
};
use shoal_types::{
    TaskId,
    object::Task,
    spec::{PortAddress, PortConfig},
    wire::{Assignments, NetworkAssignment, PublishedPort},
};

/// Returns the ports of the routing mesh. Those in `addresses` open only on these addresses.
pub(super) fn ingress_ports(
    network: &NetworkAssignment,
    addresses: &[PortAddress],
) -> impl Iterator<Item = Published> {
    let ports = network.services.iter().flat_map(|service| {
        service
            .published
            .iter()
            .filter_map(|port| Some((service.virtual_ip?, port)))
    });
    ports.flat_map(|(addr, port)| {
        let own = addresses
            .iter()
            .filter(|a| (a.protocol, a.published) == (port.protocol, port.published));
        host_ips(own.map(|a| a.addr).collect()).map(move |host_ip| Published {
            protocol: port.protocol,
            host_ip,
            port: port.published,
            to: PublishedTarget::Vip {
                addr,
                port: port.target,
            },
        })
    })
}

/// Returns the values of [`Published::host_ip`] for a list of addresses, where empty means all.
fn host_ips(addresses: Vec<IpAddr>) -> impl Iterator<Item = Option<IpAddr>> {
    let all = addresses.is_empty().then_some(None);
    addresses.into_iter().map(Some).chain(all)
}

/// Returns the ports that are published for services.
pub(crate) fn published(networks: &[NetworkState]) -> BTreeSet<HostBinding> {
    let ports = networks.iter().flat_map(|network| &network.published);
    ports
        .filter(|port| is_of_service(port))
        .map(|port| HostBinding {
            port: (port.protocol, port.port),
            addr: port.host_ip,
        })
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
        let port = (port.protocol, port.published);
        taken.get(&port).map(|user| not_published(port, user))
    };
    ports.filter_map(why).collect::<Vec<_>>().join("; ")
}

pub(crate) fn not_published((protocol, port): HostPort, user: &PortUser) -> String {
    let reason = user
        .denial
        .clone()
        .unwrap_or_else(|| format!("it is in use by {user}"));
    format!("port {port}/{protocol} is not published on this node: {reason}")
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
        ports.iter().flat_map(move |port| {
            let options = &task.spec.extensions.options;
            let addresses = options.addresses_of_allocated(port, &task.endpoint.ports);
            host_ips(addresses.unwrap_or_default()).map(move |host_ip| Published {
                protocol: port.protocol,
                host_ip,
                port: port.published,
                to: PublishedTarget::Container {
                    addr,
                    port: port.target,
                },
            })
        })
    })
}

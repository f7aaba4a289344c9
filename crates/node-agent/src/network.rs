//! Translates an assignment set into the desired state of the node's datapath. No IO.

mod endpoints;
mod name_cache;
mod names;
mod nodes;
mod owners;
pub(crate) mod per_node;
mod ports;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use shoal_engine::datapath::{Addresses6, Driver, NetworkState, Subnet6, Vip};
use shoal_types::{
    Desired, NetworkId, TaskId, TaskState,
    object::{NetworkAttachment, Task},
    spec::PortConfig,
    wire::{Assignments, NetworkAssignment},
};

pub(crate) use self::{
    endpoints::{endpoints, private_names},
    names::{search, stack},
    ports::{not_published, published, skip_taken, unpublished},
};
pub use self::{name_cache::NameCache, nodes::Nodes};
use self::{
    nodes::Serving,
    ports::{host_ports, ingress_ports},
};

/// Returns the desired networks.
///
/// `gone` are the addresses of local tasks that have ended or are about to stop. They leave load balancing without waiting
/// for a manager.
///
/// `ports` are the host-mode ports that local tasks have bound.
///
/// `nodes` describes the routes to other nodes.
pub fn desired(
    assignments: &Assignments,
    gone: &BTreeSet<(NetworkId, Ipv4Addr)>,
    ports: &BTreeMap<TaskId, Vec<PortConfig>>,
    nodes: &Nodes,
    cache: &mut NameCache,
) -> Vec<NetworkState> {
    let mut previous = std::mem::take(cache);
    let with_ports = assignments
        .tasks
        .iter()
        .filter(|task| ports.contains_key(&task.id));
    let with_ports: Vec<_> = with_ports.cloned().collect();

    let state = |network: &Arc<NetworkAssignment>| {
        let driver = match assignments.extensions.lans.get(&network.id) {
            // Without its configuration, the network does not exist on this node.
            Some(lan) => Driver::Lan(lan.settings()?.clone()),
            None if network.ingress => Driver::Ingress,
            None => Driver::Overlay,
        };
        let is_lan = matches!(driver, Driver::Lan(_));
        let serving = Serving::of(network, gone, nodes);
        let names = cache.get(&mut previous, network, &serving);
        Some(NetworkState {
            id: network.id.to_string(),
            name: network.name.clone(),
            subnet: network.subnet,
            gateway: network.gateway,
            internal: network.internal,
            is_inbound_only: assignments.extensions.is_drill,
            driver,
            mtu: network.mtu,
            ipv6: !is_lan || assignments.extensions.subnets6.contains_key(&network.id),
            subnet6: subnet6(assignments, network),
            vips: vips(network, &serving),
            published: ingress_ports(network, &assignments.extensions.port_addresses)
                .chain(host_ports(network, &with_ports, ports))
                .collect(),
            names: names.plain.clone(),
            group_names: names.by_stack.clone(),
            overlay: nodes.overlay(network).filter(|_| !is_lan),
        })
    };
    assignments.networks.iter().filter_map(state).collect()
}

/// Returns the addresses of local tasks that must not get new connections. `local` are the local tasks with their states. An
/// address that `set` has since given to another task is not included.
pub fn gone<'a>(
    set: &'a Assignments,
    local: impl Iterator<Item = (&'a Task, TaskState)>,
) -> BTreeSet<(NetworkId, Ipv4Addr)> {
    let networks: BTreeMap<_, _> = set
        .networks
        .iter()
        .map(|network| (network.id, network))
        .collect();
    let mut owners: BTreeMap<NetworkId, BTreeMap<Ipv4Addr, TaskId>> = BTreeMap::new();
    let mut owner_of = |(id, addr): (NetworkId, Ipv4Addr)| {
        let endpoints = networks.get(&id)?.endpoints.iter();
        owners
            .entry(id)
            .or_insert_with(|| endpoints.map(|own| (own.addr, own.task)).collect())
            .get(&addr)
            .copied()
    };

    // The task is running and is not about to stop.
    let serves = |task: &Task, state| state == TaskState::Running && task.desired.wants_run();
    // The name of a removed service still resolves to its tasks until they have ended.
    let lingers = |task: &Task, state| {
        let mut services = set.networks.iter().flat_map(|network| &network.services);
        task.desired == Desired::Remove
            && state == TaskState::Running
            && services.any(|service| {
                let is_backend = |a: &NetworkAttachment| service.backends.contains(&a.addr);
                service.id == task.service
                    && service.virtual_ip.is_none()
                    && task.attachments.iter().any(is_backend)
            })
    };
    let idle = local.filter(|(task, state)| !serves(task, *state) && !lingers(task, *state));
    let stopping = set.tasks.iter();
    let stopping =
        stopping.filter(|task| !task.desired.wants_run() && !lingers(task, TaskState::Running));
    idle.map(|(task, _)| task)
        .chain(stopping.map(AsRef::as_ref))
        .flat_map(|task| {
            let attachments = task.attachments.iter();
            attachments.map(|a| (task.id, (a.network, a.addr)))
        })
        .filter(|(task, at)| owner_of(*at).is_none_or(|owner| owner == *task))
        .map(|(_, at)| at)
        .collect()
}

/// Returns the IPv4 and IPv6 addresses of a task's hostname, in the order of its networks.
pub(crate) fn addresses(task: &Task, set: &Assignments) -> Vec<IpAddr> {
    let both = |attachment: &NetworkAttachment| {
        let mut networks = set.networks.iter();
        let network = networks.find(|network| network.id == attachment.network);
        let subnet6 = set.extensions.subnets6.get(&attachment.network);
        let v6 = network
            .zip(subnet6)
            .and_then(|(network, subnet6)| subnet6.counterpart(network.subnet, attachment.addr));
        [Some(IpAddr::V4(attachment.addr)), v6.map(IpAddr::V6)]
    };

    // Under Compose, publishing a port adds no address.
    let is_hidden =
        |a: &NetworkAttachment| task.extensions.compose && endpoints::is_only_for_ports(task, a);
    let named = task.attachments.iter().filter(|a| !is_hidden(a));
    named.flat_map(both).flatten().collect()
}

fn subnet6(set: &Assignments, network: &NetworkAssignment) -> Option<Subnet6> {
    let subnet = *set.extensions.subnets6.get(&network.id)?;
    Some(Subnet6 {
        subnet,
        gateway: subnet.counterpart(network.subnet, network.gateway)?,
        host_access: false,
        addrs: Addresses6::Offset(network.subnet),
    })
}

fn vips(network: &NetworkAssignment, serving: &Serving) -> Vec<Vip> {
    network
        .services
        .iter()
        .filter_map(|service| {
            let backends = serving.among(&service.backends);
            service.virtual_ip.map(|addr| Vip { addr, backends })
        })
        .collect()
}

//! Swarm networks whose settings and addresses come from a configuration-only network on each node (`--config-from`).
//!
//! The managers treat such a network like any other, and their addresses only identify its endpoints. The agent replaces them
//! with the node's own before anything else sees an assignment set. The saved set therefore also stores the node's allocations.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use shoal_engine::network::LocalNetwork;
use shoal_types::{
    NetworkId, NodeId, TaskId,
    object::Task,
    spec::{NetworkSpec, SwarmLan},
    wire::{Assignments, NetworkAssignment, NetworkEndpoint},
};

/// The node's addresses in one network, by task. A standalone container has a task ID too.
type Leases = BTreeMap<TaskId, Ipv4Addr>;

/// Looks up a configuration-only network by name.
pub(crate) type FindConfig = dyn Fn(&str) -> Option<Arc<LocalNetwork>> + Send + Sync;

/// Returns the names of the configuration-only networks that the set needs.
pub(crate) fn configs(set: &Assignments) -> BTreeSet<String> {
    let names = set.extensions.lans.values();
    let names = names.filter_map(SwarmLan::config_from);
    names.map(str::to_owned).collect()
}

/// Returns the set with the settings and addresses of `node`. Containers keep the addresses that they have in `previous`, the
/// last result of this function.
pub(crate) fn localize(
    received: &Arc<Assignments>,
    previous: Option<&Assignments>,
    node: NodeId,
    find_config: &FindConfig,
) -> Arc<Assignments> {
    let mut set = received.clone();
    // Networks with the same configuration share its addresses.
    for name in configs(received) {
        let config = find_config(&name);
        let uses_config = |network: &&Arc<NetworkAssignment>| {
            let lan = received.extensions.lans.get(&network.id);
            lan.and_then(SwarmLan::config_from) == Some(name.as_str())
        };
        let networks = received.networks.iter().filter(uses_config);
        let mut leases: Vec<_> = networks.map(|n| (n, kept(n, previous))).collect();
        let used = leases.iter().flat_map(|(_, leases)| leases.values());
        let mut used: BTreeSet<Ipv4Addr> = used.copied().collect();
        for (network, leases) in &mut leases {
            let set = Arc::make_mut(&mut set);
            if let Some(config) = &config {
                allocate(received, network, node, config, leases, &mut used);
                apply_config(set, network.id, config);
            } else {
                leases.clear();
            }
            renumber(set, network.id, leases);
        }
    }
    set
}

/// Returns the previous addresses of the endpoints that still exist.
fn kept(network: &NetworkAssignment, previous: Option<&Assignments>) -> Leases {
    let tasks: BTreeSet<TaskId> = network.endpoints.iter().map(|e| e.task).collect();
    let networks = previous.into_iter().flat_map(|set| &set.networks);
    let old = networks.filter(|old| old.id == network.id);
    let endpoints = old.flat_map(|old| &old.endpoints);
    let remaining = endpoints.filter(|endpoint| tasks.contains(&endpoint.task));
    remaining.map(|e| (e.task, e.addr)).collect()
}

/// Adds a lease for each of the node's endpoints that has none, as far as addresses are available.
fn allocate(
    set: &Assignments,
    network: &NetworkAssignment,
    node: NodeId,
    config: &LocalNetwork,
    leases: &mut Leases,
    used: &mut BTreeSet<Ipv4Addr>,
) {
    for endpoint in network.endpoints.iter().filter(|e| e.node == node) {
        let mut containers = set.containers.iter();
        let container = containers.find(|container| container.is_at(network.id, endpoint.addr));
        let requested = container.and_then(|container| container.wish.addr);
        let current = leases.get(&endpoint.task).copied();
        if current.is_some() && (requested.is_none() || requested == current) {
            continue;
        }
        leases.remove(&endpoint.task);
        let is_taken = |addr: Ipv4Addr| used.contains(&addr) || has_reserved_ipv6(config, addr);
        let is_free =
            |addr: &Ipv4Addr| config.contains(*addr) && !config.reserves(*addr) && !is_taken(*addr);
        let addr = match requested {
            Some(addr) => Some(addr).filter(is_free),
            None => config.free_address(is_taken),
        };
        used.extend(addr);
        leases.extend(addr.map(|addr| (endpoint.task, addr)));
    }
}

/// Whether the IPv6 address that is derived from `addr` is the gateway or an auxiliary address.
fn has_reserved_ipv6(config: &LocalNetwork, addr: Ipv4Addr) -> bool {
    config.v6.as_ref().is_some_and(|pool| {
        let range = pool.range.unwrap_or(pool.subnet);
        range.counterpart(config.subnet, addr).is_some_and(|addr| {
            addr == pool.gateway || config.set_aside.values().any(|other| *other == addr)
        })
    })
}

fn apply_config(set: &mut Assignments, id: NetworkId, config: &LocalNetwork) {
    let Some(SwarmLan::PerNode {
        driver, resolved, ..
    }) = set.extensions.lans.get_mut(&id)
    else {
        return;
    };
    *resolved = config.lan_for(*driver);
    let mut has_parent = false;
    if let Some(lan) = resolved {
        has_parent = lan.parent.is_some();
        // IPv6 addresses are derived within the range, whose gateway and prefix length are those of the whole subnet.
        if let Some(pool) = &config.v6 {
            lan.secondary_gateways.push(pool.gateway_with_prefix());
            let range = pool.range.unwrap_or(pool.subnet);
            set.extensions.subnets6.insert(id, range);
        }
    }
    let mtu = config.options.get(NetworkSpec::MTU);
    for network in set.networks.iter_mut().filter(|network| network.id == id) {
        let network = Arc::make_mut(network);
        (network.subnet, network.gateway) = (config.subnet, config.gateway);
        network.mtu = mtu
            .and_then(|text| text.parse().ok())
            .filter(|mtu| *mtu > 0);
        network.internal |= !has_parent;
    }
}

/// Replaces the managers' addresses in one network, and removes the endpoints that have no lease.
fn renumber(set: &mut Assignments, id: NetworkId, leases: &Leases) {
    let Some(network) = set.networks.iter_mut().find(|network| network.id == id) else {
        return;
    };
    let network = Arc::make_mut(network);
    let mut by_placeholder = BTreeMap::new();
    network.endpoints.retain_mut(|endpoint| {
        let Some(addr) = leases.get(&endpoint.task) else {
            return false;
        };
        by_placeholder.insert(std::mem::replace(&mut endpoint.addr, *addr), *addr);
        true
    });
    network.endpoints.sort_by_key(|endpoint| endpoint.addr);
    for service in &mut network.services {
        let backends = service.backends.iter();
        let local = backends.filter_map(|addr| by_placeholder.get(addr).copied());
        service.backends = local.collect();
    }
    for task in &mut set.tasks {
        if let Some(addr) = leases.get(&task.id) {
            let attachments = Arc::make_mut(task).attachments.iter_mut();
            for attachment in attachments.filter(|attachment| attachment.network == id) {
                attachment.addr = *addr;
            }
        }
    }
    let refusal = no_address(&network.name, set.extensions.lans.get(&id));
    for container in &mut set.containers {
        if container.given.as_ref().is_ok_and(|(on, _)| *on == id) {
            let addr = leases.get(&container.wish.container.as_task());
            container.given = addr.map(|addr| (id, *addr)).ok_or_else(|| refusal.clone());
        }
    }
}

/// Explains why the task has no address in one of its networks, if it has none.
pub(crate) fn problem(task: &Task, set: &Assignments) -> Option<String> {
    let is_assigned = |other: &Arc<Task>| other.id == task.id && other.desired.wants_run();
    task.attachments.iter().find_map(|attachment| {
        let lan = set.extensions.lans.get(&attachment.network)?;
        let mut networks = set.networks.iter();
        let network = networks.find(|network| network.id == attachment.network)?;
        let is_its = |e: &NetworkEndpoint| e.task == task.id && e.addr == attachment.addr;
        let is_missing = !network.endpoints.iter().any(is_its);
        (is_missing && set.tasks.iter().any(is_assigned))
            .then(|| no_address(&network.name, Some(lan)))
    })
}

fn no_address(network: &str, lan: Option<&SwarmLan>) -> String {
    match lan {
        Some(SwarmLan::PerNode {
            config,
            resolved: None,
            ..
        }) => format!(
            "network {network} needs the configuration network {config} on this node, and no local network may use that: \
             run `docker network create --config-only --subnet SUBNET -o parent=INTERFACE {config}` here"
        ),
        _ => format!(
            "no available IPv4 addresses on network {network} on this node, or the requested one is not available"
        ),
    }
}

#[cfg(test)]
mod tests;

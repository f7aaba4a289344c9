//! From assignments to what the node's datapath should look like: pure translation.

mod names;
mod ports;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use shoal_engine::datapath::{NetworkState, Overlay, Vip};
use shoal_types::{
    Desired, NetworkId, NodeId, TaskId, TaskState, TunnelKey,
    object::{NetworkAttachment, Task},
    spec::PortConfig,
    wire::{Assignments, NetworkAssignment},
};

use self::ports::{host_ports, ingress_ports};
pub(crate) use self::{
    names::{search, stack},
    ports::{leave, not_published, published, unpublished},
};

/// The networks of `assignments` as the datapath takes them.
///
/// `gone` are addresses of this node's own tasks that no longer serve (their container has ended, or
/// is about to be stopped): they leave the balancing at once, without waiting for a manager to say so.
///
/// `ports` are those of the node that its tasks have taken for themselves.
///
/// `nodes` is how the networks reach other nodes.
pub fn desired(
    assignments: &Assignments,
    gone: &BTreeSet<(NetworkId, Ipv4Addr)>,
    ports: &BTreeMap<TaskId, Vec<PortConfig>>,
    nodes: &Nodes,
) -> Vec<NetworkState> {
    let state = |network: &Arc<NetworkAssignment>| {
        let serving = Serving::of(network, gone, nodes);
        let names = names::names(network, &serving);
        NetworkState {
            id: network.id.to_string(),
            name: network.name.clone(),
            subnet: network.subnet,
            gateway: network.gateway,
            internal: network.internal,
            ingress: network.ingress,
            mtu: network.mtu,
            // For those who ask published ports; without a way out there are none.
            ipv6: network.ingress || !network.internal,
            subnet6: None,
            host_access: false,
            isolates: false,
            vips: vips(network, &serving),
            published: ingress_ports(network)
                .chain(host_ports(network, &assignments.tasks, ports))
                .collect(),
            names: names.plain,
            group_names: names.by_stack,
            overlay: nodes.overlay(network),
        }
    };
    assignments.networks.iter().map(state).collect()
}

/// Addresses that must not get new connections, as far as the node knows better than `set`: of its own
/// tasks that do not serve. `shown` are the tasks as they are on the node, and how far each has come. An
/// address that `set` says is another task's by now, here or elsewhere, is that one's affair.
pub fn gone<'a>(
    set: &'a Assignments,
    shown: impl Iterator<Item = (&'a Task, TaskState)>,
) -> BTreeSet<(NetworkId, Ipv4Addr)> {
    let mut owners = BTreeMap::new();
    for network in &set.networks {
        let endpoints = network.endpoints.iter();
        owners.extend(endpoints.map(|endpoint| ((network.id, endpoint.addr), endpoint.task)));
    }
    // It runs, and is not about to stop.
    let serves = |task: &Task, state| state == TaskState::Running && task.desired.wants_run();
    // The managers keep the tasks of a removed service behind its name until they have ended.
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
    let idle = shown.filter(|(task, state)| !serves(task, *state) && !lingers(task, *state));
    let stopping = set.tasks.iter();
    let stopping =
        stopping.filter(|task| !task.desired.wants_run() && !lingers(task, TaskState::Running));
    idle.map(|(task, _)| task)
        .chain(stopping.map(AsRef::as_ref))
        .flat_map(|task| {
            let attachments = task.attachments.iter();
            attachments.map(|a| (task.id, (a.network, a.addr)))
        })
        .filter(|(task, at)| owners.get(at).is_none_or(|owner| owner == task))
        .map(|(_, at)| at)
        .collect()
}

/// How this node's networks reach those of other nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Nodes {
    /// This node's data address and the port; `None` where there is no traffic between nodes.
    here: Option<(IpAddr, u16)>,
    /// All others with an address of the same version, and never this one.
    peers: BTreeMap<NodeId, IpAddr>,
    /// Of those, the ones that managers do not hear of.
    down: BTreeSet<NodeId>,
    /// Of `peers`, the ones that owe answers over the tunnel.
    silent: BTreeSet<IpAddr>,
    /// By which those are known that can encrypt; empty where this node cannot.
    keys: BTreeMap<NodeId, TunnelKey>,
    /// Why some of them, or all, are out of reach.
    pub problems: Vec<String>,
}

impl Nodes {
    /// `data_addr` is that of this node.
    pub fn of(assignments: &Assignments, data_addr: Option<IpAddr>) -> Self {
        let mut nodes = Self::default();
        let port = assignments.data_path_port;
        let local = match data_addr {
            _ if port == 0 => return nodes,
            Some(local) => local,
            None if assignments.peers.is_empty() => return nodes,
            None => {
                nodes.problems.push(
                    "the node has no data path address: containers on other nodes are out of \
                     reach; give it one with --data-path-addr"
                        .to_owned(),
                );
                return nodes;
            }
        };
        nodes.here = Some((local, port));
        for peer in &assignments.peers {
            let addr = peer.addr;
            if peer.is_down {
                nodes.down.insert(peer.node);
                // This machine, before it left the swarm and joined it again.
                if addr == local {
                    continue;
                }
            }
            if addr.is_ipv4() == local.is_ipv4() {
                nodes.peers.insert(peer.node, addr);
                continue;
            }
            nodes.problems.push(format!(
                "node {} has the data path address {addr}, and this node {local}: its containers \
                 are out of reach; give all nodes addresses of one version with --data-path-addr",
                peer.node
            ));
        }
        nodes
    }

    /// The same, with ways for encrypted networks, if this node `can_encrypt`.
    #[must_use]
    pub fn encrypting(mut self, assignments: &Assignments, can_encrypt: bool) -> Self {
        let mut networks = assignments.networks.iter();
        if self.peers.is_empty() || !networks.any(|network| network.encrypted) {
            return self;
        }
        let without = "containers of encrypted networks there and those on other nodes do not reach each other; load the \
                       kernel's module wireguard and restart the daemon there";
        if !can_encrypt {
            self.problems
                .push(format!("this node has no WireGuard: {without}"));
            return self;
        }
        for peer in &assignments.peers {
            if let Some(key) = peer.key {
                self.keys.insert(peer.node, key);
            } else if self.peers.contains_key(&peer.node) {
                self.problems
                    .push(format!("node {} has no WireGuard: {without}", peer.node));
            }
        }
        self
    }

    /// The same, but new connections go to none of `silent`, whose nodes do not answer, as long as there are others.
    #[must_use]
    pub fn avoiding(mut self, silent: &BTreeSet<IpAddr>) -> Self {
        let port = self.here.map_or(0, |(_, port)| port);
        for (node, addr) in self.peers.iter().filter(|(_, addr)| silent.contains(addr)) {
            self.silent.insert(*addr);
            // Nothing else is expected, and `node ls` says so.
            if self.down.contains(node) {
                continue;
            }
            self.problems.push(format!(
                "node {node} does not answer at {addr}, UDP port {port}: new connections go to containers \
                 on other nodes, as far as there are any"
            ));
        }
        self
    }

    fn overlay(&self, network: &NetworkAssignment) -> Option<Overlay> {
        let (local, port) = self.here?;
        let is_reached = |node| !network.encrypted || self.keys.contains_key(node);
        let at = |node| self.peers.get(node).copied().filter(|_| is_reached(node));
        let remote = network.endpoints.iter();
        // A node that left and joined again has the address, or the key, that it had before: its present entry counts.
        let (gone, living): (Vec<_>, Vec<_>) = self
            .keys
            .iter()
            .partition(|(node, _)| self.down.contains(node));
        let living_keys: BTreeSet<_> = living.iter().map(|(_, key)| **key).collect();
        let gone = gone
            .into_iter()
            .filter(|(_, key)| !living_keys.contains(key));
        let keys = gone
            .chain(living)
            .filter_map(|(node, key)| Some((at(node)?, *key)))
            .filter(|(addr, _)| *addr != local);
        Some(Overlay {
            vni: network.vni,
            port,
            local,
            peers: self.peers.keys().filter_map(at).collect(),
            remote: remote
                .filter_map(|e| Some((e.addr, at(&e.node)?)))
                .collect(),
            silent: self.silent.clone(),
            keys: network.encrypted.then(|| keys.collect()),
        })
    }

    /// The network's addresses on nodes that do not answer.
    fn unheard(&self, network: &NetworkAssignment) -> BTreeSet<Ipv4Addr> {
        if self.silent.is_empty() {
            return BTreeSet::new();
        }
        let is_silent = |node| {
            self.peers
                .get(node)
                .is_some_and(|at| self.silent.contains(at))
        };
        let endpoints = network.endpoints.iter();
        endpoints
            .filter(|endpoint| is_silent(&endpoint.node))
            .map(|endpoint| endpoint.addr)
            .collect()
    }
}

/// Which containers of a network take new connections.
struct Serving {
    gone: BTreeSet<Ipv4Addr>,
    /// On nodes that do not answer.
    unheard: BTreeSet<Ipv4Addr>,
}

impl Serving {
    fn of(
        network: &NetworkAssignment,
        gone: &BTreeSet<(NetworkId, Ipv4Addr)>,
        nodes: &Nodes,
    ) -> Self {
        let of_this = |(id, addr): &(NetworkId, Ipv4Addr)| (*id == network.id).then_some(*addr);
        Self {
            gone: gone.iter().filter_map(of_this).collect(),
            unheard: nodes.unheard(network),
        }
    }

    /// Those of `backends` that serve. When none of them is heard of, all are tried: it may be this node that
    /// others cannot reach.
    fn among(&self, backends: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
        let all = backends.iter().copied();
        let here: Vec<Ipv4Addr> = all.filter(|addr| !self.gone.contains(addr)).collect();
        let is_heard = |addr: &Ipv4Addr| !self.unheard.contains(addr);
        if self.unheard.is_empty() || !here.iter().any(is_heard) {
            return here;
        }
        here.into_iter().filter(is_heard).collect()
    }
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

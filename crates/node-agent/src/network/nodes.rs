//! Determines which other nodes are reachable, and therefore which backends receive new
//! connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use shoal_engine::datapath::Overlay;
use shoal_types::{
    NetworkId, NodeId, TunnelKey,
    nat::NEEDS_ENCRYPTION,
    wire::{Assignments, NetworkAssignment},
};

use super::owners::{Outage, Owners};

/// The routes from this node's networks to those of other nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Nodes {
    /// This node's data address and port. `None` if there is no traffic between nodes.
    here: Option<(IpAddr, u16)>,
    /// The other nodes whose data address has the same IP version as this node's.
    peers: BTreeMap<NodeId, IpAddr>,
    /// The peers that the managers consider down.
    down: BTreeSet<NodeId>,
    /// The peers that do not answer probes through the tunnel.
    silent: BTreeSet<IpAddr>,
    /// The WireGuard keys of the peers. Empty if this node has no WireGuard.
    keys: BTreeMap<NodeId, TunnelKey>,
    /// Whether the probes, which use the ingress network, go to the WireGuard port.
    are_probes_encrypted: bool,
    /// The data addresses of the nodes behind NAT, which may include this node.
    behind_nat: BTreeSet<IpAddr>,
    /// Messages that explain why certain peers are unreachable.
    pub problems: Vec<String>,
}

impl Nodes {
    /// Finds the peers in `assignments`. `data_addr` is the address that this node uses for container traffic.
    pub fn of(assignments: &Assignments, data_addr: Option<IpAddr>) -> Self {
        let mut nodes = Self::default();
        let port = assignments.data_path_port;
        let local = match data_addr {
            _ if port == 0 => return nodes,
            Some(local) => local,
            None if assignments.peers.is_empty() => return nodes,
            None => {
                nodes.problems.push(
                    "the node has no data path address: containers on other nodes are \
                     unreachable; set one with --data-path-addr"
                        .to_owned(),
                );
                return nodes;
            }
        };
        nodes.here = Some((local, port));
        nodes
            .behind_nat
            .clone_from(&assignments.extensions.behind_nat);
        for peer in &assignments.peers {
            let addr = peer.addr;
            if peer.is_down {
                nodes.down.insert(peer.node);
                // This peer is an old entry for this machine, from before it left and rejoined the
                // swarm.
                if addr == local {
                    continue;
                }
            }
            if addr.is_ipv4() == local.is_ipv4() {
                nodes.peers.insert(peer.node, addr);
                continue;
            }
            nodes.problems.push(format!(
                "node {} has the data path address {addr}, but this node has {local}, so its containers \
                 are unreachable; use one IP version on all nodes with --data-path-addr",
                peer.node
            ));
        }
        nodes
    }

    /// Adds the peers' keys for encrypted networks. `can_encrypt` is whether this node's kernel supports WireGuard.
    #[must_use]
    pub fn encrypting(mut self, assignments: &Assignments, can_encrypt: bool) -> Self {
        let mut networks = assignments.networks.iter();
        if self.peers.is_empty() || !networks.any(|network| network.encrypted) {
            return self;
        }
        self.are_probes_encrypted = assignments
            .networks
            .iter()
            .any(|network| network.ingress && network.encrypted);
        let without = "its containers in encrypted networks cannot reach other nodes; load the wireguard kernel \
                       module on that node and restart its daemon";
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

    /// Keeps new connections away from the `silent` nodes, as long as other backends remain.
    #[must_use]
    pub fn avoiding(mut self, silent: &BTreeSet<IpAddr>) -> Self {
        for (node, addr) in self.peers.iter().filter(|(_, addr)| silent.contains(addr)) {
            self.silent.insert(*addr);
            // A node that the managers consider down is not expected to answer probes.
            if self.down.contains(node) {
                continue;
            }
            self.problems.push(self.explain_silence(*node, *addr));
        }
        self
    }

    fn explain_silence(&self, node: NodeId, addr: IpAddr) -> String {
        let (local, port) = self.here.unwrap_or((addr, 0));
        let port = port.saturating_add(self.are_probes_encrypted.into());
        let sides = [local, addr].map(|addr| self.behind_nat.contains(&addr));
        match (sides, self.are_probes_encrypted) {
            ([true, false], false) => {
                format!("node {node} does not answer: this node {NEEDS_ENCRYPTION}")
            }
            ([false, true], false) => format!("node {node} {NEEDS_ENCRYPTION}"),
            ([false, true], true) => format!(
                "node {node} behind NAT does not answer: open UDP port {port} of this node to all addresses"
            ),
            _ => format!(
                "node {node} does not answer at {addr}, UDP port {port}: new connections go to containers \
                 on other nodes where possible"
            ),
        }
    }

    pub(super) fn overlay(&self, network: &NetworkAssignment) -> Option<Overlay> {
        let (local, port) = self.here?;
        let is_reached = |node| !network.encrypted || self.keys.contains_key(node);
        let at = |node| self.peers.get(node).copied().filter(|_| is_reached(node));
        let remote = network.endpoints.iter();
        // A node that left and rejoined the swarm has two entries with the same address or key. Prefer the entry that is not
        // down.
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
        let Owners { owners, stranded } = Owners::of(network, |node| self.outage(node));
        Some(Overlay {
            vni: network.vni,
            port,
            local,
            peers: self.peers.keys().filter_map(at).collect(),
            remote: remote
                .filter_map(|e| Some((e.addr, at(&e.node)?)))
                .collect(),
            owners,
            stranded,
            silent: self.silent.clone(),
            keys: network.encrypted.then(|| keys.collect()),
            behind_nat: self.behind_nat.clone(),
        })
    }

    fn outage(&self, node: NodeId) -> Option<Outage> {
        self.down.contains(&node).then(|| {
            let addr = self.peers.get(&node);
            if addr.is_some_and(|addr| self.silent.contains(addr)) {
                Outage::Machine
            } else {
                Outage::Daemon
            }
        })
    }

    /// Returns the addresses in `network` that belong to containers on unresponsive nodes.
    fn on_silent_nodes(&self, network: &NetworkAssignment) -> BTreeSet<Ipv4Addr> {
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

/// Determines which containers of a network receive new connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Serving {
    pub(super) gone: BTreeSet<Ipv4Addr>,
    /// The addresses of containers on unresponsive nodes.
    pub(super) on_silent_nodes: BTreeSet<Ipv4Addr>,
}

impl Serving {
    pub(super) fn of(
        network: &NetworkAssignment,
        gone: &BTreeSet<(NetworkId, Ipv4Addr)>,
        nodes: &Nodes,
    ) -> Self {
        let own = (network.id, Ipv4Addr::UNSPECIFIED)..=(network.id, Ipv4Addr::BROADCAST);
        Self {
            gone: gone.range(own).map(|(_, addr)| *addr).collect(),
            on_silent_nodes: nodes.on_silent_nodes(network),
        }
    }

    /// Returns the backends that can receive connections. If all are on unresponsive nodes, all are
    /// kept, because the fault may be on this node.
    pub(super) fn among(&self, backends: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
        let all = backends.iter().copied();
        let here: Vec<Ipv4Addr> = all.filter(|addr| !self.gone.contains(addr)).collect();
        let is_heard = |addr: &Ipv4Addr| !self.on_silent_nodes.contains(addr);
        if self.on_silent_nodes.is_empty() || !here.iter().any(is_heard) {
            return here;
        }
        here.into_iter().filter(is_heard).collect()
    }
}

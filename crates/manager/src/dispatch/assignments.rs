//! Computes a node's assignments from the state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use shoal_raft_store::State;
use shoal_types::{
    Generation, Id, NetworkId, NodeId, TaskId, TaskState,
    extension::AssignmentsExtensions,
    object::{Named, NamedKind, Network, Node, NodeState, Task},
    spec::{FileReference, PortAddress, Role},
    wire::{Assignments, DataPeer, ManagerPeer, NetworkAssignment, PeerChanges, RouterAssignment},
};

use super::{
    affected::Affected, networks::network_assignment, peers::Peers, ports::port_addresses,
};
use crate::{
    images::ImagePlan,
    private_images::PrivateImages,
    root_rotation,
    routing::{router_assignment, silent_tasks},
};

/// Returns the generation of `state`.
pub(crate) fn generation(state: &State) -> Generation {
    let epoch = state.cluster().map_or(0, |cluster| cluster.epoch);
    Generation::of(epoch, state.version())
}

/// The parts of assignments that are computed once per state and shared by all nodes.
#[derive(Debug, Default)]
pub struct SharedParts {
    cached: BTreeMap<NetworkId, Arc<NetworkAssignment>>,
    images: Option<ImagePlan>,
    private_images: Option<PrivateImages>,
    /// The last list that was computed, and whether that was for the newest state.
    nodes: (NodeList, bool),
    /// The differences from earlier lists of peers to the current one.
    peer_changes: Vec<(Arc<[DataPeer]>, PeerChanges)>,
    port_addresses: Option<Vec<PortAddress>>,
    /// The last router assignment that was computed, and whether that was for the newest state.
    router: (RouterAssignment, bool),
}

/// The parts of assignments that depend on every node.
#[derive(Debug, Default)]
struct NodeList {
    managers: Vec<ManagerPeer>,
    /// Includes nodes that are down, because their containers and connections may outlive their daemon.
    peers: Arc<[DataPeer]>,
    behind_nat: BTreeSet<std::net::IpAddr>,
    /// The tasks that do not answer some router.
    silent_tasks: BTreeSet<TaskId>,
}

impl NodeList {
    fn new(state: &State) -> Self {
        let peer = |node: &Arc<Node>| {
            Some(DataPeer {
                node: node.id,
                addr: node.description.data_addr?,
                is_down: node.status.state == NodeState::Down,
                key: node.description.extensions.tunnel_key,
            })
        };
        Self {
            managers: managers(state),
            peers: state.nodes().filter_map(peer).collect(),
            behind_nat: state.nodes().filter_map(|node| node.lan_addr()).collect(),
            silent_tasks: silent_tasks(state).map(|(task, _)| task).collect(),
        }
    }

    fn silent_among(&self, tasks: &[Arc<Task>]) -> Option<BTreeSet<TaskId>> {
        let has_routes = tasks.iter().any(|task| !task.extensions.routes.is_empty());
        let ids = tasks.iter().map(|task| task.id);
        has_routes.then(|| ids.filter(|id| self.silent_tasks.contains(id)).collect())
    }
}

impl SharedParts {
    /// Moves on to `state`, which differs from the last one by `affected`. Returns the networks
    /// whose assignments have changed.
    pub(super) fn advance(&mut self, state: &State, affected: &Affected) -> BTreeSet<NetworkId> {
        if affected.all_nodes {
            (self.images, self.private_images, self.port_addresses) = (None, None, None);
            (self.nodes.1, self.router.1) = (false, false);
        }

        let mut changed = BTreeSet::new();
        self.cached.retain(|id, cached| {
            if !affected.all_networks && !affected.networks.contains(id) {
                return true;
            }
            let Some(network) = state.network(id) else {
                return false;
            };
            // An unchanged network keeps its allocation, so that sets can be compared by pointer.
            let now = network_assignment(state, network);
            if **cached != now {
                *cached = Arc::new(now);
                changed.insert(*id);
            }
            true
        });
        changed
    }

    /// Returns the difference from `old` to `new`, which must be the current list of peers.
    pub(super) fn peer_changes(&mut self, old: &Arc<[DataPeer]>, new: &[DataPeer]) -> &PeerChanges {
        let mut known = self.peer_changes.iter();
        let at = known.position(|(from, _)| Arc::ptr_eq(from, old));
        let at = at.unwrap_or_else(|| {
            self.peer_changes
                .push((old.clone(), PeerChanges::between(old, new)));
            self.peer_changes.len() - 1
        });
        &self.peer_changes[at].1
    }

    /// Returns the list of nodes. `state` must be the newest state.
    fn nodes(&mut self, state: &State) -> &NodeList {
        if !self.nodes.1 {
            let mut list = NodeList::new(state);
            if list.peers == self.nodes.0.peers {
                list.peers = self.nodes.0.peers.clone();
            } else {
                self.peer_changes.clear();
            }
            self.nodes = (list, true);
        }
        &self.nodes.0
    }

    /// Returns the assignment of the router on `node`, if it runs one. `state` must be the newest state.
    fn router(&mut self, state: &State, node: &Node) -> Option<RouterAssignment> {
        // After the last route is removed, the router keeps its addresses until the service's tasks have drained.
        let is_needed = state.has_routes() || !node.extensions.router_addresses.is_empty();
        if !is_needed || !state.is_router(node) {
            return None;
        }
        if !self.router.1 {
            self.router = (router_assignment(state, &self.router.0), true);
        }
        Some(RouterAssignment {
            addresses: node.extensions.router_addresses.clone(),
            ..self.router.0.clone()
        })
    }

    /// Returns the assignment of `network`. `state` must be the newest state.
    fn get(&mut self, state: &State, network: &Network) -> Arc<NetworkAssignment> {
        let cached = self.cached.entry(network.id);
        cached
            .or_insert_with(|| Arc::new(network_assignment(state, network)))
            .clone()
    }
}

/// Returns the assignments of `node`.
pub fn assignments(state: &State, node: NodeId) -> Assignments {
    assignments_with(&mut SharedParts::default(), state, node)
}

/// Returns the empty set for a removed node. It lists the managers, so that the node can reconnect and learn why it is
/// refused.
pub(super) fn empty_assignments(state: &State) -> Assignments {
    Assignments {
        generation: generation(state),
        managers: managers(state),
        ..Assignments::default()
    }
}

/// Marks a task whose service has become a single writer since, so that its node never starts it alone.
fn with_current_writers(state: &State, task: &Arc<Task>) -> Arc<Task> {
    let mut task = Arc::clone(task);
    let service = state.service(&task.service);
    if service.is_some_and(|service| service.spec.extensions.single_writer)
        && !task.is_single_writer()
    {
        let label = shoal_types::spec::ServiceSpec::WRITERS_LABEL.to_owned();
        Arc::make_mut(&mut task)
            .service_labels
            .insert(label, "one".to_owned());
    }
    task
}

/// Returns the assignments of `node`.
pub fn assignments_with(shared: &mut SharedParts, state: &State, node: NodeId) -> Assignments {
    let (mut set, peers) = assignments_apart(shared, state, node);
    set.peers = peers.to_vec();
    set
}

/// Returns the assignments of `node` without their peers, and those peers.
pub(super) fn assignments_apart(
    shared: &mut SharedParts,
    state: &State,
    node: NodeId,
) -> (Assignments, Peers) {
    let tasks: Vec<Arc<Task>> = state
        .tasks_on(node)
        .filter(|task| is_assigned(task) && !is_withheld(state, task))
        .map(|task| with_current_writers(state, task))
        .collect();
    let mut networks: BTreeMap<NetworkId, &Arc<Network>> = state
        .networks()
        .filter(|network| network.spec.ingress)
        .map(|network| (network.id, network))
        .collect();
    let mut secrets = BTreeMap::new();
    let mut configs = BTreeMap::new();
    for task in tasks.iter().filter(|task| !task.status.state.is_terminal()) {
        for attachment in &task.attachments {
            if let Some(network) = state.network(&attachment.network) {
                networks.insert(network.id, network);
            }
        }
        if !task.desired.wants_run() {
            continue;
        }
        secrets.extend(used(state, &task.spec.container.secrets));
        configs.extend(used(state, &task.spec.container.configs));
    }
    let own = state.node(&node);
    let containers = own.map_or_else(Vec::new, |node| node.containers.clone());
    for (id, _) in containers.iter().flat_map(|attachment| &attachment.given) {
        networks.extend(state.network(id).map(|network| (*id, network)));
    }
    let mut extensions = AssignmentsExtensions::default();
    if let Some(cluster) = state.cluster() {
        extensions.trusted_roots = root_rotation::required_roots(cluster);
    }
    extensions.router = own.and_then(|own| shared.router(state, own)).map(Box::new);
    for id in extensions
        .router
        .iter()
        .flat_map(|router| router.addresses.keys())
    {
        networks.extend(state.network(id).map(|network| (*id, network)));
    }
    let subnet6 = |network: &&Arc<Network>| Some((network.id, network.spec.extensions.subnet6?));
    extensions.subnets6 = networks.values().filter_map(subnet6).collect();
    let lan = |network: &&Arc<Network>| Some((network.id, network.spec.extensions.lan.clone()?));
    extensions.lans = networks.values().filter_map(lan).collect();
    let addresses = shared
        .port_addresses
        .get_or_insert_with(|| port_addresses(state));
    extensions.port_addresses.clone_from(addresses);
    let are_any_encrypted =
        state.encrypts_traffic() || networks.values().any(|network| network.spec.is_encrypted());
    if let Some(own) = own {
        let plan = shared.images.get_or_insert_with(|| ImagePlan::new(state));
        extensions.images = plan.roles(state, own, &tasks);
        let private = shared
            .private_images
            .get_or_insert_with(|| PrivateImages::new(state));
        extensions.private_images = private.assigned(own, &tasks);
    }
    let networks = networks.into_values();
    let networks = networks.map(|network| shared.get(state, network)).collect();
    let nodes = shared.nodes(state);
    extensions.replicated = crate::volumes::replicas::replicated_volumes(state, node);
    if own.is_some() {
        extensions.directories = crate::volumes::directories::assigned(state, node);
        extensions.log_limit = state
            .cluster()
            .map_or(0, |cluster| cluster.extensions.log_limit);
        extensions.unlimited_logs = state
            .cluster()
            .is_some_and(|cluster| cluster.extensions.unlimited_logs);
        extensions.has_backups = state.has_backups();
    }
    // A manager decides from its own state.
    if let Some(own) = own.filter(|own| !own.is_manager()) {
        extensions.needed_volumes = crate::volumes::needs::obstacles_on(state, own);
    }
    extensions.silent_tasks = nodes.silent_among(&tasks);
    extensions.behind_nat.clone_from(&nodes.behind_nat);
    extensions.is_drill = state.is_drill();

    let peers = Peers {
        all: nodes.peers.clone(),
        node,
        with_keys: are_any_encrypted,
    };
    let set = Assignments {
        generation: generation(state),
        tasks,
        networks,
        secrets: secrets.into_values().collect(),
        configs: configs.into_values().collect(),
        role: own.map_or(Role::Worker, |node| node.spec.role),
        managers: nodes.managers.clone(),
        peers: Vec::new(),
        data_path_port: state.cluster().map_or(0, |cluster| cluster.data_path_port),
        containers,
        extensions,
    };
    (set, peers)
}

/// Returns whether the task would start on a volume that it must leave. Its node gets the task once
/// the orchestrator has stopped it.
fn is_withheld(state: &State, task: &Task) -> bool {
    task.status.state == TaskState::Assigned
        && task.desired.wants_run()
        && crate::volumes::is_evicted(state, task)
}

/// Returns the secrets or configs that `files` refer to.
fn used<K: NamedKind>(
    state: &State,
    files: &[FileReference<Id<K>>],
) -> impl Iterator<Item = (Id<K>, Arc<Named<K>>)> {
    let objects = files.iter().filter_map(|file| state.get(file.id));
    objects.map(|object| (object.id, object.clone()))
}

/// The managers that other nodes can reach.
pub(crate) fn managers(state: &State) -> Vec<ManagerPeer> {
    let peer = |node: &Arc<Node>| {
        let addr = node.manager.as_ref().map(|manager| manager.addr.clone())?;
        (!addr.is_empty()).then_some(ManagerPeer {
            node: node.id,
            addr,
        })
    };
    state.nodes().filter_map(peer).collect()
}

/// Returns whether the task belongs in its node's set. An ended task stays until it is reaped, so that the node keeps
/// its logs.
fn is_assigned(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned
}

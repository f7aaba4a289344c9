//! Computes a node's assignments from the state.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use shoal_raft_store::{AddressOwner, State};
use shoal_types::{
    Generation, Id, NetworkId, NodeId, ServiceId, TaskId, TaskState,
    extension::AssignmentsExtensions,
    format::FeatureLevel,
    object::{AttachmentRequest, Named, NamedKind, Network, Node, NodeState, Service, Task},
    spec::{EndpointMode, FileReference, PortAddress, Role},
    template,
    wire::{
        Assignments, DataPeer, ManagerPeer, NetworkAssignment, NetworkEndpoint, NetworkService,
        PublishedPort, RouterAssignment,
    },
};

use super::ports::{ingress_ports, port_addresses};
use crate::{images::ImagePlan, root_rotation, routing::router_assignment};

/// Returns the generation of `state`.
pub(crate) fn generation(state: &State) -> Generation {
    let epoch = state.cluster().map_or(0, |cluster| cluster.epoch);
    Generation::of(epoch, state.version())
}

/// The parts of assignments that are computed once per state and shared by all nodes.
#[derive(Debug, Default)]
pub struct SharedParts {
    /// The newest state that was requested.
    newest: Option<Arc<State>>,
    cached: BTreeMap<NetworkId, Arc<NetworkAssignment>>,
    images: Option<ImagePlan>,
    nodes: Option<NodeList>,
    port_addresses: Option<Vec<PortAddress>>,
    /// The last router assignment that was computed, and whether that was for the newest state.
    router: (RouterAssignment, bool),
}

/// The parts of assignments that depend on every node.
#[derive(Debug)]
struct NodeList {
    managers: Vec<ManagerPeer>,
    /// Includes nodes that are down, because their containers and connections may outlive their daemon.
    peers: Vec<DataPeer>,
    all_proxy_ipv6: bool,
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
            all_proxy_ipv6: state.supports(FeatureLevel::NETWORKS),
        }
    }

    /// Returns the data path addresses of the nodes other than `node`. Keys are sent only `with_keys`, because release 0.1.0
    /// cannot read them.
    fn peers_of(&self, node: NodeId, with_keys: bool) -> Vec<DataPeer> {
        let mut peers = self.peers.clone();
        peers.retain(|peer| peer.node != node);
        for peer in &mut peers {
            peer.key = peer.key.filter(|_| with_keys);
        }
        peers
    }
}

impl SharedParts {
    /// Returns `state`, or a newer one that is already cached. Alternating between two states would recompute
    /// everything each time.
    pub(crate) fn newest(&mut self, state: &Arc<State>) -> Arc<State> {
        if let Some(known) = &self.newest
            && known.version() >= state.version()
        {
            return known.clone();
        }
        self.cached.retain(|id, cached| {
            let Some(network) = state.network(id) else {
                return false;
            };
            // An unchanged network keeps its allocation, so that sets can be compared by pointer.
            let now = network_assignment(state, network);
            if **cached != now {
                *cached = Arc::new(now);
            }
            true
        });
        (self.images, self.nodes) = (None, None);
        self.router.1 = false;
        self.port_addresses = None;
        self.newest.insert(state.clone()).clone()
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

/// Returns the assignments of `node`.
pub fn assignments_with(shared: &mut SharedParts, state: &State, node: NodeId) -> Assignments {
    let tasks: Vec<Arc<Task>> = state
        .tasks_on(node)
        .filter(|task| is_assigned(task) && !is_withheld(state, task))
        .cloned()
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
    let are_any_encrypted = networks.values().any(|network| network.spec.is_encrypted());
    if let Some(own) = own
        && own.description.extensions.feature_level >= FeatureLevel::DATA
    {
        let plan = shared.images.get_or_insert_with(|| ImagePlan::new(state));
        extensions.images = plan.roles(state, own, &tasks);
    }
    let networks = networks.into_values();
    let networks = networks.map(|network| shared.get(state, network)).collect();
    let nodes = shared.nodes.get_or_insert_with(|| NodeList::new(state));
    extensions.all_nodes_proxy_ipv6 = nodes.all_proxy_ipv6;
    Assignments {
        generation: generation(state),
        tasks,
        networks,
        secrets: secrets.into_values().collect(),
        configs: configs.into_values().collect(),
        role: own.map_or(Role::Worker, |node| node.spec.role),
        managers: nodes.managers.clone(),
        peers: nodes.peers_of(node, are_any_encrypted),
        data_path_port: state.cluster().map_or(0, |cluster| cluster.data_path_port),
        containers,
        extensions,
    }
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

/// Returns whether the task should receive new connections. A task on a node that is down does not.
fn is_backend(state: &State, task: &Task, node: NodeId) -> bool {
    task.desired.wants_run() && is_up(state, task, node)
}

/// Whether the task runs on a node that is not down.
fn is_up(state: &State, task: &Task, node: NodeId) -> bool {
    let is_down = |node: &Arc<Node>| node.status.state == NodeState::Down;
    task.status.state == TaskState::Running && !state.node(&node).is_some_and(is_down)
}

/// Returns whether a task that is not healthy yet receives the connections of other services if
/// its service has no backend. Under Compose, they may have to initialize it first.
fn is_fallback(state: &State, task: &Task, node: NodeId) -> bool {
    task.extensions.compose
        && task.desired.wants_run()
        && task.status.state == TaskState::Starting
        && state
            .node(&node)
            .is_some_and(|node| node.status.state != NodeState::Down)
}

fn network_assignment(state: &State, network: &Network) -> NetworkAssignment {
    let mut fallbacks: BTreeMap<ServiceId, Vec<Ipv4Addr>> = BTreeMap::new();
    let mut endpoints = Vec::new();
    // Services without a task or an address are included, so that their names stay reserved.
    let mut services: BTreeMap<ServiceId, NetworkService> = state
        .services_in(network.id)
        .filter(|service| is_member(network, service))
        .map(|service| (service.id, network_service(network, service)))
        .collect();
    for (addr, owner) in state.addresses_in(network.id) {
        match owner {
            AddressOwner::Service(id) => {
                if let Some(service) = state.service(&id) {
                    services
                        .entry(id)
                        .or_insert_with(|| network_service(network, service))
                        .virtual_ip = Some(addr);
                }
            }
            AddressOwner::Node(id) => {
                let node = state.node(&id).into_iter();
                let mut attachments = node.flat_map(|node| &node.containers);
                let attachment = attachments.find(|attachment| attachment.is_at(network.id, addr));
                endpoints
                    .extend(attachment.map(|attachment| container(id, addr, &attachment.wish)));
            }
            AddressOwner::Router(id) => endpoints.push(router_endpoint(id, addr)),
            AddressOwner::Task(id) => {
                let Some(task) = state.task(&id) else {
                    continue;
                };
                let Some(node) = task.node else { continue };
                endpoints.push(NetworkEndpoint {
                    addr,
                    task: id,
                    name: task.name(),
                    node,
                    hostname: hostname(state, task),
                });
                let service = state.service(&task.service);
                if service.is_none() && !network.spec.ingress {
                    let removed = services.entry(task.service);
                    let removed = removed.or_insert_with(|| removed_service(network, task));
                    // A new service of the same name gets all connections.
                    if is_up(state, task, node) && state.service_named(&task.service_name).is_none()
                    {
                        removed.backends.push(addr);
                    }
                }
                if let Some(service) = service.filter(|service| is_member(network, service)) {
                    let entry = services
                        .entry(service.id)
                        .or_insert_with(|| network_service(network, service));
                    if is_backend(state, task, node) {
                        entry.backends.push(addr);
                    } else if !network.spec.ingress && is_fallback(state, task, node) {
                        fallbacks.entry(service.id).or_default().push(addr);
                    }
                }
            }
        }
    }

    for service in services.values_mut().filter(|s| s.backends.is_empty()) {
        service.backends = fallbacks.remove(&service.id).unwrap_or_default();
    }

    NetworkAssignment {
        id: network.id,
        name: network.spec.name.clone(),
        subnet: network.subnet,
        gateway: network.gateway,
        vni: network.vni,
        internal: network.spec.internal,
        ingress: network.spec.ingress,
        mtu: network.spec.mtu(),
        encrypted: network.spec.is_encrypted(),
        services: services.into_values().collect(),
        endpoints,
    }
}

/// Returns the endpoint of a standalone container.
fn container(node: NodeId, addr: Ipv4Addr, request: &AttachmentRequest) -> NetworkEndpoint {
    let mut names = request.names.iter().cloned();
    NetworkEndpoint {
        addr,
        task: request.container.as_task(),
        name: names.next().unwrap_or_default(),
        node,
        hostname: names.collect::<Vec<_>>().join(" "),
    }
}

/// Returns the endpoint of a node's router. No task has its task ID.
fn router_endpoint(node: NodeId, addr: Ipv4Addr) -> NetworkEndpoint {
    let mut bytes = [0; 17];
    bytes.copy_from_slice(&node.as_str().as_bytes()[..17]);
    NetworkEndpoint {
        addr,
        task: TaskId::from_random(bytes),
        name: format!("shoal-router.{node}"),
        node,
        hostname: String::new(),
    }
}

/// Returns the hostname from the task's spec, with templates expanded. If expansion fails, the task gets no container.
fn hostname(state: &State, task: &Task) -> String {
    let named = &task.spec.container.hostname;
    let node = task.node.and_then(|node| state.node(&node));
    match node.filter(|_| !named.is_empty()) {
        Some(node) => template::expand(named, task, &node.description).unwrap_or_default(),
        None => String::new(),
    }
}

/// Returns whether the service is attached to the network, or publishes ports through it.
fn is_member(network: &Network, service: &Service) -> bool {
    let named = service
        .spec
        .task
        .networks
        .iter()
        .any(|attachment| attachment.network == network.id);
    let endpoint = service.endpoint.as_ref();
    let has_vip = endpoint.is_some_and(|endpoint| {
        endpoint
            .virtual_ips
            .iter()
            .any(|vip| vip.network == network.id)
    });
    let is_round_robin = service.spec.endpoint.mode == EndpointMode::DnsRoundRobin
        || network.spec.extensions.lan.is_some();
    named && is_round_robin || has_vip
}

/// A removed service whose task is still stopping. It has no virtual IP, so its names resolve to the tasks that still run: other
/// services of a removed stack may need it while they stop.
fn removed_service(network: &Network, task: &Task) -> NetworkService {
    let attachments = task.attachments.iter();
    let here = attachments.filter(|attachment| attachment.network == network.id);
    NetworkService {
        id: task.service,
        name: task.service_name.clone(),
        aliases: here.flat_map(|a| a.aliases.iter().cloned()).collect(),
        virtual_ip: None,
        backends: Vec::new(),
        published: Vec::new(),
    }
}

fn network_service(network: &Network, service: &Service) -> NetworkService {
    let published = ingress_ports(service)
        .take_while(|_| network.spec.ingress)
        .map(|(port, _)| PublishedPort {
            protocol: port.protocol,
            published: port.published,
            target: port.target,
        });
    let named = service.spec.task.networks.iter();
    let aliases = named
        .filter(|attachment| attachment.network == network.id)
        .flat_map(|attachment| attachment.aliases.iter().cloned());
    NetworkService {
        id: service.id,
        name: service.spec.name.clone(),
        aliases: aliases.collect(),
        virtual_ip: None,
        backends: Vec::new(),
        published: published.collect(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::{Change, Command};
    use shoal_types::{
        ConfigId, Desired, SecretId, TaskStatus, Timestamp, Version,
        object::{Config, File, NetworkAttachment, NodeStatus, Secret},
        spec::{FileReference, NetworkAttachmentSpec, ServiceMode},
    };

    use super::*;
    use crate::testing;

    fn apply(state: &mut State, change: Change) {
        let command = Command {
            at: Timestamp::EPOCH,
            changes: vec![change],
        };
        let version = Version(state.version().0 + 1);
        state.apply(version, &command).unwrap();
    }

    fn reference<Id>(id: Id) -> FileReference<Id> {
        FileReference {
            id,
            name: "file".to_owned(),
            target: "file".to_owned(),
            uid: "0".to_owned(),
            gid: "0".to_owned(),
            mode: 0o444,
        }
    }

    fn secret(n: u8) -> SecretId {
        SecretId::from_random([n; 17])
    }

    fn config(n: u8) -> ConfigId {
        ConfigId::from_random([n; 17])
    }

    /// Nodes 1 to 3. A task on each of the first two uses the secret and the config of the node's number;
    /// those with number 3 nobody uses.
    fn state() -> State {
        let mut state = State::default();
        for change in testing::cluster_changes() {
            apply(&mut state, change);
        }
        for n in 1..=3 {
            apply(&mut state, Change::CreateNode(Box::new(testing::node(n))));
        }
        for n in 1..=3 {
            let data = vec![n];
            let of_secret = Secret::new(secret(n), format!("secret-{n}"), File::new(data.clone()));
            let of_config = Config::new(config(n), format!("config-{n}"), File::new(data));
            apply(&mut state, Change::create_named(of_secret));
            apply(&mut state, Change::create_named(of_config));
        }
        for n in 1..=2 {
            let mode = ServiceMode::Replicated { replicas: 1 };
            let mut spec = testing::service_spec(&format!("service-{n}"), mode);
            let mut container = spec.task.container.clone();
            let number = u8::try_from(n).unwrap();
            container.secrets = vec![reference(secret(number))];
            container.configs = vec![reference(config(number))];
            let mut of_task = testing::task_spec();
            of_task.container = container;
            spec.task = of_task.clone().into();
            let id = testing::service_id(n);
            let spec = Box::new(spec);
            apply(&mut state, Change::CreateService { id, spec });
            let mut task = testing::task(n, n);
            task.spec = of_task.into();
            task.spec_version = state.service(&id).unwrap().meta.version;
            task.node = Some(testing::node_id(n));
            task.status.state = TaskState::Running;
            apply(&mut state, Change::CreateTask(Box::new(task)));
        }
        state
    }

    fn files(state: &State, node: u32) -> (Vec<SecretId>, Vec<ConfigId>) {
        let set = assignments(state, testing::node_id(node));
        (
            set.secrets.iter().map(|secret| secret.id).collect(),
            set.configs.iter().map(|config| config.id).collect(),
        )
    }

    #[test]
    fn a_node_is_given_the_secrets_and_configs_of_its_own_tasks_while_they_are_to_run() {
        let mut state = state();
        assert_eq!(files(&state, 1), (vec![secret(1)], vec![config(1)]));
        assert_eq!(files(&state, 2), (vec![secret(2)], vec![config(2)]));
        assert_eq!(files(&state, 3), (vec![], vec![]));
        let stop = Change::SetTaskDesired {
            id: testing::task_id(1),
            desired: Desired::Shutdown,
        };
        apply(&mut state, stop);
        assert_eq!(files(&state, 1), (vec![], vec![]));
    }

    #[test]
    fn a_node_that_was_removed_is_to_run_nothing_at_a_newer_generation() {
        let mut state = state();
        let node = testing::node_id(1);
        let before = assignments(&state, node);
        assert_eq!(before.tasks.len(), 1);
        apply(&mut state, Change::RemoveNode { id: node });
        let after = empty_assignments(&state);
        assert!(after.generation > before.generation);
        assert!(after.tasks.is_empty() && after.networks.is_empty() && after.secrets.is_empty());
    }

    #[test]
    fn names_stay_a_services_until_its_last_task_has_ended() {
        let mut state = state();
        let network = testing::network_id(3);
        let mode = ServiceMode::Replicated { replicas: 0 };
        let mut spec = testing::service_spec("shop_app", mode);
        spec.endpoint.mode = EndpointMode::DnsRoundRobin;
        let mut of_task = testing::task_spec();
        of_task.networks = vec![NetworkAttachmentSpec {
            network,
            aliases: vec!["app".to_owned()],
        }];
        spec.task = of_task.clone().into();
        let id = testing::service_id(7);
        let spec = Box::new(spec);
        apply(&mut state, Change::CreateService { id, spec });
        let expected = NetworkService {
            id,
            name: "shop_app".to_owned(),
            aliases: vec!["app".to_owned()],
            virtual_ip: None,
            backends: Vec::new(),
            published: Vec::new(),
        };
        let services = |state: &State| {
            let network = state.network(&network).unwrap();
            network_assignment(state, network).services
        };
        assert_eq!(
            services(&state),
            std::slice::from_ref(&expected),
            "without tasks"
        );

        let mut task = testing::task(7, 7);
        task.service_name = "shop_app".to_owned();
        task.spec = of_task.into();
        task.spec_version = state.service(&id).unwrap().meta.version;
        task.node = Some(testing::node_id(1));
        task.status.state = TaskState::Running;
        let addr = [10, 0, 2, 5].into();
        task.attachments = vec![NetworkAttachment {
            network,
            addr,
            aliases: vec!["app".to_owned()],
        }];
        let ended = TaskStatus {
            state: TaskState::Shutdown,
            ..task.status.clone()
        };
        let id_of_task = task.id;
        apply(&mut state, Change::CreateTask(Box::new(task)));
        assert_eq!(services(&state)[0].backends, [addr]);
        apply(&mut state, Change::RemoveService { id });
        let stopping = NetworkService {
            backends: vec![addr],
            ..expected
        };
        assert_eq!(services(&state), [stopping], "while its task stops");
        let change = Change::SetTaskStatus {
            id: id_of_task,
            reporter: None,
            status: ended,
        };
        apply(&mut state, change);
        assert_eq!(services(&state), []);
    }

    #[test]
    fn tasks_of_a_node_that_is_down_take_no_connections() {
        let mut state = state();
        let (task, node) = (testing::task_id(1), testing::node_id(1));
        let serves = |state: &State| is_backend(state, state.task(&task).unwrap(), node);
        assert!(serves(&state));
        let status = NodeStatus {
            state: NodeState::Down,
            ..testing::node(1).status
        };
        apply(&mut state, Change::SetNodeStatus { id: node, status });
        assert!(!serves(&state));
    }
}

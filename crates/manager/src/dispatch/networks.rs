//! Computes a network's assignment: its endpoints, its services and their backends.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use shoal_raft_store::{AddressOwner, State};
use shoal_types::{
    NodeCause, NodeId, ServiceId, TaskId, TaskState,
    object::{AttachmentRequest, Network, Node, NodeState, Service, Task},
    spec::EndpointMode,
    template,
    wire::{NetworkAssignment, NetworkEndpoint, NetworkService, PublishedPort},
};

use super::ports::ingress_ports;
use crate::routing::keeps_unready;

/// Returns whether the task should receive new connections. A task on a node that is down does not.
pub(super) fn is_backend(state: &State, task: &Task, node: NodeId) -> bool {
    task.desired.wants_run() && is_up(state, task, node)
}

/// Whether the task runs on a node that is not down.
fn is_up(state: &State, task: &Task, node: NodeId) -> bool {
    let is_down = |node: &Arc<Node>| node.status.state == NodeState::Down;
    task.status.state == TaskState::Running && !state.node(&node).is_some_and(is_down)
}

/// Returns whether the cluster has given up a task whose node is down. A machine that shuts down
/// in order stops its tasks itself, and they need their connections until then.
fn is_given_up(state: &State, task: &Task, node: NodeId) -> bool {
    !task.desired.wants_run()
        && state.node(&node).is_some_and(|node| {
            node.status.state == NodeState::Down && node.status.cause() != Some(NodeCause::ShutDown)
        })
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

pub(super) fn network_assignment(state: &State, network: &Network) -> NetworkAssignment {
    let mut fallbacks: BTreeMap<ServiceId, Vec<Ipv4Addr>> = BTreeMap::new();
    let mut unready: BTreeMap<ServiceId, Vec<Ipv4Addr>> = BTreeMap::new();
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
                endpoints.push(task_endpoint(state, task, node, addr));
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
                        match task.status.unready() {
                            None => entry.backends.push(addr),
                            Some(_) => unready.entry(service.id).or_default().push(addr),
                        }
                    } else if !network.spec.ingress && is_fallback(state, task, node) {
                        fallbacks.entry(service.id).or_default().push(addr);
                    }
                }
            }
        }
    }

    for service in services.values_mut() {
        let unready = unready.remove(&service.id).unwrap_or_default();
        if keeps_unready(service.backends.len(), unready.len()) {
            service.backends.extend(unready);
            service.backends.sort_unstable();
        }
        if service.backends.is_empty() {
            service.backends = fallbacks.remove(&service.id).unwrap_or_default();
        }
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
        encrypted: state.encrypts_traffic() || network.spec.is_encrypted(),
        services: services.into_values().collect(),
        endpoints,
    }
}

/// Returns the endpoint of a task. One that was given up has no names, which tells the nodes to end
/// its flows. It keeps its route, because its container may run without a daemon, and serve the
/// visitors of its node.
fn task_endpoint(state: &State, task: &Task, node: NodeId, addr: Ipv4Addr) -> NetworkEndpoint {
    let (name, hostname) = if is_given_up(state, task, node) {
        Default::default()
    } else {
        (task.name(), hostname(state, task))
    };
    NetworkEndpoint {
        addr,
        task: task.id,
        name,
        node,
        hostname,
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

/// Returns the task's hostname, unless that is its ID. If a template's expansion fails, the task gets no container.
fn hostname(state: &State, task: &Task) -> String {
    let named = &task.spec.container.hostname;
    let node = task.node.and_then(|node| state.node(&node));
    match node.filter(|_| !named.is_empty()) {
        Some(node) => template::expand(named, task, &node.description).unwrap_or_default(),
        None => task.extensions.hostname.clone(),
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

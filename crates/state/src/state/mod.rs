//! The replicated state and the queries on it.

mod apply;
mod demand;
mod feature_level;
mod forks;
mod images;
mod index;
mod limits;
pub mod migrate;
mod mounts;
mod points;
mod preconditions;
mod projects;
mod recovery;
mod routes;
mod slots;
pub(crate) mod snapshot;
#[cfg(test)]
mod tests;
mod volume_copies;
mod volumes;

use std::{net::Ipv4Addr, sync::Arc};

use shoal_types::{
    Id, NetworkId, NodeId, ObjectId, ServiceId, TaskId, Timestamp, Version,
    object::{AnyNamed, Cluster, Kind, Named, NamedKind, Network, Node, Project, Service, Task},
    spec::Protocol,
};

pub use self::{demand::Demand, images::specs_of};
use crate::Table;

/// The replicated state as of one commit. Copies are cheap and independent.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    version: Version,
    clock: Timestamp,
    cluster: Option<Arc<Cluster>>,
    nodes: Table<NodeId, Arc<Node>>,
    services: Table<ServiceId, Arc<Service>>,
    /// Keyed by service, so that tasks that are written together share nodes of the table.
    tasks: Table<(ServiceId, TaskId), Arc<Task>>,
    networks: Table<NetworkId, Arc<Network>>,
    named: Table<(Kind, ObjectId), AnyNamed>,

    // Indexes of the tables above. Names are in lower case.
    managers: Table<NodeId, ()>,
    service_names: Table<String, ServiceId>,
    network_names: Table<String, NetworkId>,
    named_ids: Table<(Kind, String), ObjectId>,
    task_services: Table<TaskId, ServiceId>,
    node_tasks: Table<(NodeId, TaskId), ServiceId>,
    slot_tasks: Table<(slots::Key, TaskId), ()>,
    addresses: Table<(NetworkId, Ipv4Addr), AddressOwner>,
    ports: Table<(Protocol, u16), ServiceId>,
    host_ports: Table<(Protocol, u16, ServiceId), ()>,
    network_services: Table<(NetworkId, ServiceId), ()>,
    routed: Table<ServiceId, ()>,
    /// Each route, as its host, its service and its position in that service's routes.
    route_hosts: Table<(String, ServiceId, usize), ()>,
    /// The names of stacks keep their case.
    stack_services: Table<(String, ServiceId), ()>,
    stack_objects: Table<(Kind, String, ObjectId), ()>,
    /// The number of current and previous specs that name each image.
    image_uses: Table<String, usize>,
    image_trackers: Table<ServiceId, ()>,
    /// The configs that list images to keep.
    image_lists: Table<ObjectId, ()>,
    /// The services that publish a port on certain host addresses only.
    address_binders: Table<ServiceId, ()>,
    /// The services and the unfinished tasks by the keys of `mount_keys`.
    volume_services: Table<(String, ServiceId), ()>,
    volume_tasks: Table<(String, TaskId), ServiceId>,
    /// The volumes that stand for host directories.
    directories: Table<ObjectId, ()>,
    /// The stored projects, and those that still consist of the records of an earlier release.
    projects: Table<String, Arc<Project>>,
    /// The names of the projects that have such records.
    earlier_records: Table<String, ()>,
    /// The services whose current or previous spec has the hold of an earlier release.
    labelled: Table<ServiceId, ()>,
    totals: demand::Totals,
}

/// The holder of an address in a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub enum AddressOwner {
    /// The address is the service's virtual IP.
    #[display("service {_0}")]
    Service(ServiceId),
    /// A task holds its addresses until it has ended.
    #[display("task {_0}")]
    Task(TaskId),
    /// A standalone container on this node.
    #[display("a container on node {_0}")]
    Node(NodeId),
    /// The router of this node.
    #[display("the router of node {_0}")]
    Router(NodeId),
}

impl State {
    /// Returns the index of the last applied commit.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the latest time of any applied command. Later commands never get an earlier timestamp.
    pub fn clock(&self) -> Timestamp {
        self.clock
    }

    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.values()
    }

    pub fn node(&self, id: &NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(id)
    }

    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.values()
    }

    pub fn service(&self, id: &ServiceId) -> Option<&Arc<Service>> {
        self.services.get(id)
    }

    /// Returns the services that have the label of `stack`, by id.
    pub fn services_in_stack<'a>(
        &'a self,
        stack: &str,
    ) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        let key = |id| (stack.to_owned(), id);
        self.stack_services
            .range(key(ServiceId::MIN)..=key(ServiceId::MAX))
            .filter_map(|((_, id), ())| self.services.get(id))
    }

    /// Returns a service by its name, ignoring case.
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services
            .get(self.service_names.get(&name.to_lowercase())?)
    }

    /// Returns all tasks, ordered by service and then by id.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub fn service_count(&self) -> usize {
        self.services.len()
    }

    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    pub fn task(&self, id: &TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&(*self.task_services.get(id)?, *id))
    }

    /// Returns the tasks of a service, by id. The service itself may have been removed.
    pub fn tasks_of(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks
            .range((service, TaskId::MIN)..=(service, TaskId::MAX))
            .map(|(_, task)| task)
    }

    /// Returns the tasks assigned to a node, including ended ones, by id.
    pub fn tasks_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        self.node_tasks
            .range((node, TaskId::MIN)..=(node, TaskId::MAX))
            .filter_map(|((_, task), service)| self.tasks.get(&(*service, *task)))
    }

    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.values()
    }

    pub fn network(&self, id: &NetworkId) -> Option<&Arc<Network>> {
        self.networks.get(id)
    }

    pub fn network_named(&self, name: &str) -> Option<&Arc<Network>> {
        self.networks
            .get(self.network_names.get(&name.to_lowercase())?)
    }

    /// Returns the named objects of kind `K`, by id.
    pub fn list<K: NamedKind>(&self) -> impl Iterator<Item = &Arc<Named<K>>> {
        self.named
            .range((K::KIND, ObjectId::MIN)..=(K::KIND, ObjectId::MAX))
            .filter_map(|(_, object)| K::downcast(object))
    }

    /// Returns the named objects of kind `K` that have the label of `stack`, by id.
    pub fn list_in_stack<'a, K: NamedKind>(
        &'a self,
        stack: &str,
    ) -> impl Iterator<Item = &'a Arc<Named<K>>> + use<'a, K> {
        let key = |id| (K::KIND, stack.to_owned(), id);
        self.stack_objects
            .range(key(ObjectId::MIN)..=key(ObjectId::MAX))
            .filter_map(|((.., id), ())| self.get(Id::<K>::from(*id)))
    }

    /// Returns a named object by its id.
    pub fn get<K: NamedKind>(&self, id: Id<K>) -> Option<&Arc<Named<K>>> {
        K::downcast(self.named.get(&(K::KIND, id.erase()))?)
    }

    /// Returns a named object by its name, compared as [`Kind::name_key`] does.
    pub fn get_by_name<K: NamedKind>(&self, name: &str) -> Option<&Arc<Named<K>>> {
        let id = self.named_ids.get(&(K::KIND, K::KIND.name_key(name)))?;
        self.get(Id::<K>::from(*id))
    }

    /// Returns the holder of `addr` in `network`, or `None` if the address is free.
    pub fn address_owner(&self, network: NetworkId, addr: Ipv4Addr) -> Option<AddressOwner> {
        self.addresses.get(&(network, addr)).copied()
    }

    /// Returns the allocated addresses of `network`, in order.
    pub fn addresses_in(
        &self,
        network: NetworkId,
    ) -> impl Iterator<Item = (Ipv4Addr, AddressOwner)> {
        let all = (network, Ipv4Addr::UNSPECIFIED)..=(network, Ipv4Addr::BROADCAST);
        self.addresses
            .range(all)
            .map(|((_, addr), owner)| (*addr, *owner))
    }

    /// Returns the services that are attached to `network`, by id.
    pub fn services_in(&self, network: NetworkId) -> impl Iterator<Item = &Arc<Service>> {
        self.network_services
            .range((network, ServiceId::MIN)..=(network, ServiceId::MAX))
            .filter_map(|((_, service), ())| self.services.get(service))
    }

    /// Returns the services that publish a port on certain host addresses only, by id.
    pub fn services_with_port_addresses(&self) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.address_binders.iter();
        ids.filter_map(|(id, ())| self.services.get(id))
    }

    /// Returns whether every network is encrypted between nodes.
    pub fn encrypts_traffic(&self) -> bool {
        self.cluster().is_some_and(|c| c.extensions.encrypt_traffic)
    }

    /// Returns the service that requested or was allocated an ingress port.
    pub fn port_owner(&self, protocol: Protocol, port: u16) -> Option<ServiceId> {
        self.ports.get(&(protocol, port)).copied()
    }

    /// Returns the services that publish a port in host mode, by id.
    pub fn host_port_users(
        &self,
        protocol: Protocol,
        port: u16,
    ) -> impl Iterator<Item = ServiceId> {
        self.host_ports
            .range((protocol, port, ServiceId::MIN)..=(protocol, port, ServiceId::MAX))
            .map(|((_, _, service), ())| *service)
    }

    /// Makes `task` share its spec with its service if they are equal, so that the spec is in memory only once.
    /// Likewise for the labels, which it shares with another task.
    fn share_spec(&self, task: &mut Task) {
        if let Some(other) = self.tasks_of(task.service).next()
            && other.service_labels == task.service_labels
        {
            task.service_labels = other.service_labels.clone();
        }

        let Some(service) = self.service(&task.service) else {
            return;
        };
        let previous = service.previous.iter().map(|previous| &previous.spec);
        let mut specs = std::iter::once(&service.spec).chain(previous.map(AsRef::as_ref));
        if let Some(same) = specs.find(|spec| spec.task == task.spec) {
            task.spec = same.task.clone();
        }
    }
}

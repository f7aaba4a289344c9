//! Allocates IP addresses to services, tasks and standalone containers.

use std::{
    collections::{BTreeSet, HashSet},
    net::{IpAddr, Ipv4Addr},
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NetworkId, Timestamp,
    object::{
        AttachmentRequest, Endpoint, Network, NetworkAttachment, Node, Service, Task, TaskSlot,
        VirtualIp,
    },
    spec::{EndpointMode, PortConfig, TaskSpec},
};

use super::{
    error::AllocateError,
    ports::{ports, publishes_ingress},
};
use crate::IdMap;

/// The default network, for tasks that have no other network and no ingress ports.
pub(crate) const BRIDGE: &str = "bridge";

/// The replicas of a service that may take the last addresses of a shared network.
const FIRST_REPLICAS: u64 = 32;
/// The number of those addresses. A small network keeps an eighth of its addresses instead.
const LAST_ADDRESSES: u64 = 256;

/// Allocates IP addresses. The allocator only remembers where to continue searching, because the cluster state records which
/// addresses are in use.
#[derive(Debug, Default)]
pub(crate) struct Allocator {
    /// The last address allocated in each network, with its timestamp.
    cursors: IdMap<NetworkId, (Timestamp, Ipv4Addr)>,
    /// Addresses allocated in this pass to tasks that are not in the state yet.
    reserved: HashSet<(NetworkId, Ipv4Addr), foldhash::fast::RandomState>,
    /// Networks found to be full in this pass, so that the search is not repeated for every waiting service.
    used_up: BTreeSet<NetworkId>,
    /// The addresses that surplus replicas may still take in this pass. See [`Self::check_spare`].
    spare: IdMap<NetworkId, u64>,
}

impl Allocator {
    pub(crate) fn new(state: &State) -> Self {
        let mut allocator = Self::default();
        for task in state.tasks() {
            allocator.note_task(task, task.meta.created_at);
        }
        for service in state.services() {
            allocator.note_service(service);
        }
        allocator
    }

    /// Clears the last pass's reservations, which have been committed or rejected by now.
    pub(crate) fn start_pass(&mut self) {
        self.reserved.clear();
        self.used_up.clear();
        self.spare.clear();
    }

    /// Records the addresses of a task created at time `at`.
    pub(crate) fn note_task(&mut self, task: &Task, at: Timestamp) {
        for attachment in &task.attachments {
            self.note(attachment.network, attachment.addr, at);
        }
    }

    pub(crate) fn note_service(&mut self, service: &Service) {
        for vip in service.endpoint.iter().flat_map(|e| &e.virtual_ips) {
            self.note(vip.network, vip.addr, service.meta.created_at);
        }
    }

    pub(crate) fn forget_network(&mut self, network: NetworkId) {
        self.cursors.remove(&network);
    }

    fn note(&mut self, network: NetworkId, addr: Ipv4Addr, at: Timestamp) {
        let cursor = self.cursors.entry(network).or_insert((at, addr));
        if cursor.0 < at {
            *cursor = (at, addr);
        }
    }

    /// Returns the endpoint that `service` needs, keeping the allocations that still match its spec.
    pub(crate) fn endpoint(
        &mut self,
        state: &State,
        service: &Service,
    ) -> Result<Endpoint, AllocateError> {
        let spec = &service.spec.endpoint;
        let old = service.endpoint.clone().unwrap_or_default();
        let mut virtual_ips = Vec::new();
        let mut networks = Vec::new();
        if spec.mode == EndpointMode::Vip {
            networks.extend(service.spec.task.networks.iter().map(|n| n.network));
        }
        if publishes_ingress(service.ports()) {
            networks.push(ingress(state)?.id);
        }
        for id in networks {
            let network = existing_network(state, id)?;
            // A LAN has no load balancer, so a service's name resolves to its tasks.
            if network.predefined && !network.spec.ingress || network.spec.extensions.lan.is_some()
            {
                continue;
            }
            let kept = old.virtual_ips.iter().find(|vip| vip.network == id);
            let addr = match kept
                .map(|vip| vip.addr)
                .or_else(|| fixed_address(state, network, service))
            {
                Some(addr) => addr,
                None => self.address(state, network)?,
            };
            virtual_ips.push(VirtualIp { network: id, addr });
        }
        Ok(Endpoint {
            mode: spec.mode,
            ports: ports(state, service, &old.ports)?,
            virtual_ips,
        })
    }

    /// Allocates an address in each network of a new task.
    pub(crate) fn attachments(
        &mut self,
        state: &State,
        task: &TaskSpec,
        ports: &[PortConfig],
    ) -> Result<Vec<NetworkAttachment>, AllocateError> {
        let mut attachments = Vec::new();
        if !task.has_addresses() {
            return Ok(attachments);
        }
        for wanted in &task.networks {
            let id = wanted.network;
            let network = existing_network(state, id)?;
            attachments.push(NetworkAttachment {
                network: id,
                addr: self.address(state, network)?,
                aliases: wanted.aliases.clone(),
            });
        }
        let implied = if publishes_ingress(ports) {
            Some(ingress(state)?)
        } else if attachments.is_empty() {
            state.network_named(BRIDGE).map(AsRef::as_ref)
        } else {
            None
        };
        if let Some(network) = implied {
            attachments.push(NetworkAttachment {
                network: network.id,
                addr: self.address(state, network)?,
                aliases: Vec::new(),
            });
        }
        Ok(attachments)
    }

    /// Fails if a surplus replica with these `attachments` would take the last addresses of a shared
    /// network. A mistyped count would otherwise keep the network's other services from restarting.
    pub(crate) fn check_spare(
        &mut self,
        state: &State,
        task: &Task,
        attachments: &[NetworkAttachment],
    ) -> Result<(), AllocateError> {
        let is_successor = task.not_before != Timestamp::EPOCH || task.desired == Desired::Ready;
        if is_successor || !matches!(task.slot, TaskSlot::Slot(slot) if slot.0 > FIRST_REPLICAS) {
            return Ok(());
        }

        for attachment in attachments {
            let network = existing_network(state, attachment.network)?;
            let range = network.spec.ipam.range.unwrap_or(network.subnet);
            let spare = self.spare.entry(network.id).or_insert_with(|| {
                let is_shared = network.predefined
                    || network.spec.ingress
                    || state.services_in(network.id).nth(1).is_some();
                if !is_shared {
                    return u64::MAX;
                }
                let reserved = self.reserved.iter().filter(|(id, addr)| {
                    *id == network.id
                        && *addr != attachment.addr
                        && state.address_owner(*id, *addr).is_none()
                });
                let used = state.addresses_in(network.id).count() + reserved.count();
                let kept = LAST_ADDRESSES.min(range.len() / 8);
                range.len().saturating_sub(used as u64 + kept)
            });

            if *spare == 0 {
                for own in attachments {
                    self.reserved.remove(&(own.network, own.addr));
                }
                let network = network.spec.name.clone();
                return Err(AllocateError::NoSpareAddress { network, range });
            }
            *spare -= 1;
        }
        Ok(())
    }

    /// Returns an address for a standalone container on `node`. It prefers the requested address, then the container's previous
    /// address, and then any free one.
    pub(crate) fn container(
        &mut self,
        state: &State,
        node: &Node,
        request: &AttachmentRequest,
    ) -> Result<(NetworkId, Ipv4Addr), AllocateError> {
        let by_id = request
            .network
            .parse()
            .ok()
            .and_then(|id| state.network(&id));
        let network = by_id.or_else(|| state.network_named(&request.network));
        let network =
            network.ok_or_else(|| AllocateError::NetworkNotFound(request.network.clone()))?;
        let name = &network.spec.name;
        if !network.spec.attachable {
            return Err(AllocateError::NotAttachable(name.clone()));
        }
        let mut attachments = node.containers.iter();
        let before = attachments.find(|attachment| {
            attachment.wish.container == request.container
                && attachment.wish.network == request.network
        });
        let before = before.and_then(|attachment| attachment.given.clone().ok());
        let before = before.filter(|(id, _)| *id == network.id);
        // A node that allocates the addresses itself also handles the request for one.
        let requested = request
            .addr
            .filter(|_| !network.spec.is_configured_per_node());
        match (requested, before) {
            (None, Some(before)) => Ok(before),
            (Some(addr), Some(before)) if before.1 == addr => Ok(before),
            (None, None) => Ok((network.id, self.address(state, network)?)),
            (Some(addr), _) => {
                if !network.subnet.contains(addr) || addr == network.gateway {
                    return Err(AllocateError::OutsideSubnet {
                        addr,
                        network: name.clone(),
                        subnet: network.subnet,
                    });
                }
                let is_taken = state.address_owner(network.id, addr).is_some()
                    || network.spec.sets_aside(addr);
                if is_taken || !self.reserved.insert((network.id, addr)) {
                    return Err(AllocateError::AddressInUse {
                        addr,
                        network: name.clone(),
                    });
                }
                Ok((network.id, addr))
            }
        }
    }

    /// Returns the next free address after the last one allocated, wrapping around at the end.
    pub(crate) fn address(
        &mut self,
        state: &State,
        network: &Network,
    ) -> Result<Ipv4Addr, AllocateError> {
        let range = network.spec.ipam.range.unwrap_or(network.subnet);
        let size = range.len();
        let after = self
            .cursors
            .get(&network.id)
            .map_or_else(|| range.addr(), |(_, addr)| *addr);
        let start = if range.contains(after) {
            u64::from(u32::from(after) - u32::from(range.addr()))
        } else {
            0
        };
        let first = network.subnet.addr();
        let last = network.subnet.nth(network.subnet.len() - 1);
        let nodes = node_addresses(state, network);
        let mut free = (1..=size)
            .filter_map(|step| range.nth((start + step) % size))
            .filter(|addr| {
                *addr != first
                    && Some(*addr) != last
                    && *addr != network.gateway
                    && !network.spec.sets_aside(*addr)
                    && !nodes.contains(&IpAddr::V4(*addr))
                    && !self.reserved.contains(&(network.id, *addr))
                    && state.address_owner(network.id, *addr).is_none()
            });
        let is_used_up = self.used_up.contains(&network.id);
        let Some(addr) = (!is_used_up).then(|| free.next()).flatten() else {
            self.used_up.insert(network.id);
            return Err(AllocateError::NoAddress {
                network: network.spec.name.clone(),
                range,
            });
        };
        self.reserved.insert((network.id, addr));
        let at = self
            .cursors
            .get(&network.id)
            .map_or(Timestamp::EPOCH, |c| c.0);
        self.cursors.insert(network.id, (at, addr));
        Ok(addr)
    }
}

/// Returns the auxiliary address `service:NAME`, which `shoal deploy` derives from `ipv4_address`.
fn fixed_address(state: &State, network: &Network, service: &Service) -> Option<Ipv4Addr> {
    let key = format!("service:{}", service.spec.name);
    let IpAddr::V4(addr) = *network.spec.set_aside.get(&key)? else {
        return None;
    };
    (addr != network.gateway && state.address_owner(network.id, addr).is_none()).then_some(addr)
}

/// Returns the nodes' own addresses if the network is a LAN, whose subnet they may share.
fn node_addresses(state: &State, network: &Network) -> Vec<IpAddr> {
    if network.spec.extensions.lan.is_none() {
        return Vec::new();
    }
    let all = state
        .nodes()
        .flat_map(|node| [node.status.addr.parse().ok(), node.description.data_addr]);
    all.flatten().collect()
}

fn ingress(state: &State) -> Result<&Network, AllocateError> {
    state
        .networks()
        .find(|network| network.spec.ingress)
        .map(AsRef::as_ref)
        .ok_or(AllocateError::NoIngress)
}

fn existing_network(state: &State, id: NetworkId) -> Result<&Network, AllocateError> {
    let network = state.network(&id).map(AsRef::as_ref);
    network.ok_or_else(|| AllocateError::NetworkNotFound(id.to_string()))
}

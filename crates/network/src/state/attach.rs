//! Attaches containers to networks, and records which container has each address.

use std::{
    collections::BTreeSet,
    net::Ipv4Addr,
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
};

use nix::errno::Errno;

use super::{Attached, Container, State};
use crate::{
    bridge::port,
    check::is_host_address,
    endpoint::{Attachment, NUMBERS, Target, assign_default_routes},
    error::AttachError,
    inbound, lan, metadata,
    model::{ContainerEndpoints, Endpoint},
    netlink::{Batch, Connections, KernelError, Plan, Routing, Socket, link::mac_of},
    options,
    routed::veth,
};

impl State {
    /// Attaches the container to all networks of the group. If called again, it adds only what is missing.
    pub(crate) fn attach(
        &mut self,
        container: &OwnedFd,
        group: &ContainerEndpoints,
    ) -> Result<(), AttachError> {
        // The port may come into use again.
        self.detached_port = None;
        if group.blocks_metadata {
            let blocked = metadata::block(container.as_fd(), &self.config.metadata_addresses);
            blocked.map_err(AttachError::Namespace)?;
        }
        self.connect(container, &group.owner, &group.endpoints)?;
        for endpoint in group.endpoints.iter().filter(|_| group.blocks_metadata) {
            if let Some(network) = self.networks.get_mut(&endpoint.network) {
                let addresses = &self.config.metadata_addresses;
                let blocked = metadata::block_in(network, endpoint.addr, addresses);
                blocked.map_err(AttachError::Namespace)?;
            }
        }
        let served = self.dns.attach(container.as_fd(), group);
        served.map_err(AttachError::Dns)
    }

    /// Connects the container to these networks and sets up its routes. Its other networks are unchanged.
    pub(super) fn connect(
        &mut self,
        namespace: &OwnedFd,
        owner: &str,
        endpoints: &[Endpoint],
    ) -> Result<(), AttachError> {
        let attachments = self.attachments(endpoints)?;
        let failed = |error| AttachError::Namespace(KernelError::new("netlink socket", &error));
        let mut inside = Socket::route_in(namespace.as_fd()).map_err(failed)?;
        inbound::apply(namespace.as_fd(), &attachments).map_err(AttachError::Namespace)?;
        let needs_it = |a: &Attachment<'_>| a.state().is_ingress() || a.state().lan().is_some();
        let is_needed = endpoints.len() > 1 || attachments.iter().any(needs_it);
        let container = Arc::new(Container {
            // If no file descriptor is available, the routes are recomputed only at the next attach.
            namespace: namespace.try_clone().ok().filter(|_| is_needed),
            endpoints: endpoints.to_vec(),
        });
        for attachment in &attachments {
            let Endpoint { network, addr, .. } = attachment.endpoint;
            // Record the owner first, so that the address can be detached even if a step fails.
            let attached = Attached {
                owner: owner.to_owned(),
                mac: attachment.mac,
                is_default: attachment.is_default,
                is_default6: attachment.is_default6,
                container: container.clone(),
            };
            let key = (network.clone(), *addr);
            let previous = self.attached.insert(key.clone(), attached);
            let is_new = previous.as_ref().is_none_or(|before| before.owner != owner);
            if is_new {
                let freed = self.delete_lan_interface(previous.as_ref(), network, *addr);
                freed.map_err(attachment.failed("take over the address"))?;
            }
            let mut target = Target {
                namespace: namespace.as_fd(),
                socket: &mut inside,
                endpoints,
                takes_default_route: previous.as_ref().is_some_and(|before| {
                    (attachment.is_default && !before.is_default)
                        || (attachment.is_default6 && !before.is_default6)
                }),
            };
            let connected = options::check(&target, attachment)
                .and_then(|()| self.connect_endpoint(&mut target, attachment));
            // A repair would bring up a recorded bridge port, and the next attempt would then take it for configured.
            let is_bridge = attachment.state().is_linux_bridge();
            if connected
                .as_ref()
                .is_err_and(|error| is_bridge || error.is_permanent())
            {
                self.attached.remove(&key);
                let previous = previous.filter(|previous| previous.owner == owner);
                self.attached
                    .extend(previous.map(|previous| (key, previous)));
            }
            connected?;
            let applied = options::apply(&mut target, attachment);
            if is_new && applied.as_ref().is_err_and(AttachError::is_permanent) {
                let undone = self.cut(network, *addr, owner, Batch::delete_link);
                undone.map_err(attachment.failed("delete the container's interface"))?;
            }
            applied?;
        }
        Ok(())
    }

    /// Creates or finds the container's interface on one network, and configures it.
    fn connect_endpoint(
        &mut self,
        target: &mut Target<'_>,
        attachment: &Attachment<'_>,
    ) -> Result<(), AttachError> {
        let state = attachment.state();
        let mtu = self.mtu.of(state);
        let unknown = || AttachError::UnknownNetwork(state.id.clone());
        if let Some(lan) = state.lan() {
            return self
                .lans
                .connect(&mut self.host.route, lan, target, attachment);
        }
        if state.is_linux_bridge() {
            let segment = self.bridges.get(&state.id).ok_or_else(unknown)?;
            return port::connect(&mut self.host.route, segment, target, attachment, mtu);
        }
        let network = self.networks.get_mut(&state.id).ok_or_else(unknown)?;
        veth::connect(&mut network.route, target, attachment, mtu)
    }

    /// Forgets the container and stops its traffic immediately. The veth pair is deleted with the container's namespace.
    pub(crate) fn detach(
        &mut self,
        network: &str,
        addr: Ipv4Addr,
        owner: &str,
    ) -> Result<(), KernelError> {
        self.cut(network, addr, owner, |batch, index| {
            batch.link_up(index, false);
        })
    }

    /// Frees the name of a deleted container's bridge port, if that was detached last.
    pub(crate) fn free_port_name(&mut self, owner: &str) {
        if let Some((_, index)) = self.detached_port.take_if(|(last, _)| last == owner) {
            // After a failure, the next owner of the address tries again.
            let _ = port::set_aside(&mut self.host.route, index);
        }
    }

    /// Disconnects a running container from the network. This takes about 30 ms.
    pub(crate) fn disconnect(
        &mut self,
        network: &str,
        addr: Ipv4Addr,
        owner: &str,
    ) -> Result<(), KernelError> {
        // Switch the routes to the other networks first, so that no packets are lost.
        let turned = self.reroute_without(network, addr, owner);
        self.cut(network, addr, owner, Batch::delete_link)?;
        turned
    }

    /// Moves the container's default route to its other networks.
    fn reroute_without(
        &mut self,
        network: &str,
        addr: Ipv4Addr,
        owner: &str,
    ) -> Result<(), KernelError> {
        let at = self.attached.get(&(network.to_owned(), addr));
        let Some(attached) = at.filter(|attached| attached.owner == owner) else {
            return Ok(());
        };
        let container = attached.container.clone();
        let Some(namespace) = &container.namespace else {
            return Ok(());
        };
        let is_its = |endpoint: &&Endpoint| {
            let at = (endpoint.network.clone(), endpoint.addr);
            let attached = self.attached.get(&at);
            attached.is_some_and(|other| Arc::ptr_eq(&other.container, &container))
        };
        let others = container.endpoints.iter().filter(is_its);
        let others = others.filter(|endpoint| endpoint.network != network);
        let others: Vec<Endpoint> = others.cloned().collect();
        match self.connect(namespace, owner, &others) {
            Err(AttachError::Kernel { source, .. } | AttachError::Namespace(source)) => Err(source),
            // All other errors would have been reported when the endpoint was attached.
            _ => Ok(()),
        }
    }

    fn cut(
        &mut self,
        network: &str,
        addr: Ipv4Addr,
        owner: &str,
        by: impl FnOnce(&mut Batch, u32),
    ) -> Result<(), KernelError> {
        // If the owner is unknown because the daemon restarted, trust the caller.
        let now = self.attached.get(&(network.to_owned(), addr));
        if now.is_some_and(|now| now.owner != owner) {
            return Ok(());
        }
        let deleted = self.delete_lan_interface(now, network, addr);
        self.forget(network, addr);
        deleted?;
        if let Some(segment) = self.bridges.get(network) {
            if let Some(link) = self.host.route.link(&port::name(addr))? {
                let mut batch = Batch::default();
                by(&mut batch, link.index);
                self.host.route.apply_ignoring(batch, &[Errno::ENODEV])?;
                self.detached_port = Some((owner.to_owned(), link.index));
            }
            let servers = segment.published_addresses(addr);
            return self.host.forget_connections_to(&servers, Connections::All);
        }
        let Some(network) = self.networks.get_mut(network) else {
            return Ok(());
        };
        if let Some(link) = network.route.link(&veth::interface_name(addr))? {
            let mut batch = Batch::default();
            by(&mut batch, link.index);
            network.route.apply_ignoring(batch, &[Errno::ENODEV])?;
        }
        network.end_flows_to(&self.config, addr)
    }

    /// Deletes the interface of an attached container, if the network is a LAN.
    fn delete_lan_interface(
        &self,
        attached: Option<&Attached>,
        network: &str,
        addr: Ipv4Addr,
    ) -> Result<(), KernelError> {
        let state = self.states.get(network);
        let namespace = attached.and_then(|attached| attached.container.namespace.as_ref());
        match namespace.filter(|_| state.is_some_and(|state| state.lan().is_some())) {
            Some(namespace) => lan::interface::delete(namespace.as_fd(), network, addr),
            None => Ok(()),
        }
    }

    fn forget(&mut self, network: &str, addr: Ipv4Addr) {
        self.dns.detach(network, addr);
        self.attached.remove(&(network.to_owned(), addr));
    }

    fn attachments<'a>(
        &self,
        endpoints: &'a [Endpoint],
    ) -> Result<Vec<Attachment<'a>>, AttachError> {
        let (mut networks, mut numbers) = (BTreeSet::new(), BTreeSet::new());
        let mut attachments: Vec<Attachment<'_>> = Vec::new();
        for endpoint in endpoints {
            let (network, addr, number) = (&endpoint.network, endpoint.addr, endpoint.number);
            let known = self.states.get(network);
            let state = known.ok_or_else(|| AttachError::UnknownNetwork(network.clone()))?;
            if !networks.insert(network) {
                return Err(AttachError::DuplicateNetwork(network.clone()));
            }
            if number >= NUMBERS || !numbers.insert(number) {
                let network = network.clone();
                return Err(AttachError::Number { network, number });
            }
            let is_vip = state.vips.iter().any(|vip| vip.addr == addr);
            let secondary = state
                .lan()
                .and_then(|lan| lan.secondary_gateway(addr.into()));
            let is_inside = is_host_address(state.subnet, addr) || secondary.is_some();
            if !is_inside || addr == state.gateway || is_vip {
                return Err(AttachError::Address {
                    network: network.clone(),
                    addr,
                    subnet: state.subnet,
                });
            }
            // The lowest bit of the first byte marks a multicast address (IEEE 802).
            if let Some(mac) = endpoint.mac.filter(|mac| mac[0] & 1 != 0 || *mac == [0; 6]) {
                return Err(AttachError::Mac {
                    network: network.clone(),
                    mac: mac.map(|byte| format!("{byte:02x}")).join(":"),
                });
            }
            let mac = endpoint.mac.unwrap_or_else(|| mac_of(addr));
            attachments.push(Attachment::new(
                endpoint,
                mac,
                state,
                self.assigns_ipv6(state),
            ));
        }
        assign_default_routes(&mut attachments);
        Ok(attachments)
    }

    fn has_containers(&self, id: &str) -> bool {
        self.attached.keys().any(|(on, _)| on == id)
    }

    /// Plans the network's side of its attached containers.
    fn plan_containers(&self, id: &str, routing: &Routing) -> Plan {
        let state = self.states.get(id).filter(|_| self.has_containers(id));
        let ours = self.attached.iter().filter(|((on, _), _)| on == id);
        let containers = ours.map(|((_, addr), attached)| (*addr, attached.mac));
        state.map_or_else(Plan::default, |state| {
            veth::plan(state, containers, routing)
        })
    }

    /// Restores any missing configuration on the network's side of the attached containers.
    pub(crate) fn repair_containers(&mut self, id: &str) -> Result<(), KernelError> {
        let has_containers = self.has_containers(id);
        let Some(network) = self.networks.get_mut(id).filter(|_| has_containers) else {
            return Ok(());
        };
        let routing = network.routing()?;
        let batch = self.plan_containers(id, &routing).batch;
        self.networks.get_mut(id).map_or(Ok(()), |network| {
            network.route.apply_ignoring(batch, &[Errno::ENODEV])
        })
    }

    /// Returns whether the interface of any attached container is missing from its network.
    pub(crate) fn is_an_interface_missing(&mut self) -> bool {
        let is_missing = |(id, addr): &(String, Ipv4Addr)| {
            self.bridges.get(id).is_some()
                && matches!(self.host.route.link(&port::name(*addr)), Ok(None))
        };
        if self.attached.keys().any(is_missing) {
            return true;
        }
        self.networks.iter_mut().any(|(id, network)| {
            let Ok(links) = network.route.links() else {
                return false;
            };
            let names: BTreeSet<_> = links.iter().map(|link| &link.name).collect();
            let mut attached = self.attached.keys().filter(|(on, _)| on == id);
            attached.any(|(_, addr)| !names.contains(&veth::interface_name(*addr)))
        })
    }

    /// Describes the missing configuration on the network's side of the attached containers.
    pub(crate) fn container_differences(&mut self, id: &str, routing: &Routing) -> Vec<String> {
        let found = self.plan_containers(id, routing).found;
        if !found.is_empty()
            && let Some(network) = self.networks.get_mut(id)
        {
            network.forget_base();
        }
        found
    }
}

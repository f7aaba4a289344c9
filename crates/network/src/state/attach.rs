//! Attaches containers to networks: creates a veth pair between the two namespaces and configures the container's end.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    os::fd::{AsFd, OwnedFd},
    sync::Arc,
};

use nix::errno::Errno;

use crate::{
    check::is_host_address,
    endpoint::{
        Attachment, ContainerRoutes, GATEWAY_MAC, INTERFACE_PREFIX, NUMBERS, assign_default_routes,
    },
    model::{AttachError, ContainerEndpoints, Endpoint},
    netlink::{
        Batch, Connections, KernelError, Socket,
        link::{Link, Mac, mac_of},
    },
    routed::{Network, Routing},
    state::{Attached, Container, State},
};

impl State {
    /// Attaches the container to all networks of the group. If called again, it adds only what is missing.
    pub(crate) fn attach(
        &mut self,
        container: &OwnedFd,
        group: &ContainerEndpoints,
    ) -> Result<(), AttachError> {
        self.connect(container, &group.owner, &group.endpoints)?;
        self.dns.attach(group);
        Ok(())
    }

    /// Connects the container to these networks and sets up its routes. Its other networks are unchanged.
    fn connect(
        &mut self,
        namespace: &OwnedFd,
        owner: &str,
        endpoints: &[Endpoint],
    ) -> Result<(), AttachError> {
        let attachments = self.attachments(endpoints)?;
        let failed = |error| AttachError::Namespace(KernelError::new("netlink socket", &error));
        let mut inside = Socket::route_in(namespace.as_fd()).map_err(failed)?;
        let container = Arc::new(Container {
            // If no file descriptor is available, the routes are recomputed only at the next attach.
            namespace: namespace.try_clone().ok().filter(|_| endpoints.len() > 1),
            endpoints: endpoints.to_vec(),
        });
        for attachment in &attachments {
            let failed = |doing| {
                move |source| AttachError::Kernel {
                    network: attachment.endpoint.network.clone(),
                    addr: attachment.endpoint.addr,
                    doing,
                    source,
                }
            };
            let state = self.networks[&attachment.endpoint.network].state.as_ref();
            let mtu = state.map_or(self.mtu.out, |state| self.mtu.of(state));
            let network = self
                .networks
                .get_mut(&attachment.endpoint.network)
                .expect("checked by legs");
            let found = find_pair(network, namespace, &mut inside, attachment);
            let link = if let Some(link) =
                found.map_err(failed("find the container's interface"))?
            {
                link
            } else {
                let present = inside
                    .links()
                    .map_err(failed("list the container's interfaces"))?;
                let present: Vec<&str> = present.iter().map(|link| link.name.as_str()).collect();
                let name = name_inside(attachment.endpoint, endpoints, &present)?;
                create_pair(network, namespace, attachment, &name, mtu)
                    .map_err(failed("create the container's interface"))?
            };
            // Record the owner now, so that the address can be detached even if a later step fails.
            let Endpoint {
                network: id, addr, ..
            } = attachment.endpoint;
            let attached = Attached {
                owner: owner.to_owned(),
                mac: attachment.mac,
                container: container.clone(),
            };
            self.attached.insert((id.clone(), *addr), attached);
            let mut outside = Batch::default();
            attachment
                .way
                .reach((*addr, attachment.mac), link.index, &mut outside);
            network
                .route
                .apply(outside)
                .map_err(failed("add the route to the container"))?;
            let (peer, _) = link.peer.expect("a pair has two ends");
            // Everything except rules is replaced. A rule may already exist, or may already be deleted.
            inside
                .apply_ignoring(attachment.inside(peer), &[Errno::EEXIST, Errno::ENOENT])
                .map_err(failed("configure the container's interface"))?;
            inside
                .settle(peer)
                .map_err(failed("bring up the container's interface"))?;
            network
                .route
                .settle(link.index)
                .map_err(failed("bring up the container's interface"))?;
        }
        Ok(())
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

    /// Moves the container's default route and DNS to its other networks.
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
        self.forget(network, addr);
        let Some(network) = self.networks.get_mut(network) else {
            return Ok(());
        };
        if let Some(link) = network.route.link(&interface_name(addr))? {
            let mut batch = Batch::default();
            by(&mut batch, link.index);
            network.route.apply_ignoring(batch, &[Errno::ENODEV])?;
        }
        network.forget_connections_to(&[addr], Connections::All)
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
            let known = self
                .networks
                .get(network)
                .and_then(|network| network.state.as_ref());
            let state = known.ok_or_else(|| AttachError::UnknownNetwork(network.clone()))?;
            if !networks.insert(network) {
                return Err(AttachError::DuplicateNetwork(network.clone()));
            }
            if number >= NUMBERS || !numbers.insert(number) {
                let network = network.clone();
                return Err(AttachError::Number { network, number });
            }
            let is_vip = state.vips.iter().any(|vip| vip.addr == addr);
            if !is_host_address(state.subnet, addr) || addr == state.gateway || is_vip {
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
            attachments.push(Attachment::new(endpoint, mac, state));
        }
        assign_default_routes(&mut attachments);
        Ok(attachments)
    }

    fn has_containers(&self, id: &str) -> bool {
        self.attached.keys().any(|(on, _)| on == id)
    }

    /// Returns the changes that the network's side of its containers needs, and describes them. A missing interface
    /// cannot be restored here; its container must be attached again.
    fn plan_containers(&self, id: &str, routing: &Routing) -> (Batch, Vec<String>) {
        let (mut batch, mut found) = (Batch::default(), Vec::new());
        let state = self.networks.get(id).and_then(|n| n.state.as_ref());
        let Some(state) = state.filter(|_| self.has_containers(id)) else {
            return (batch, found);
        };
        let way = ContainerRoutes::of(state);
        // An address that the desired state puts on another node takes precedence over a local container.
        let is_elsewhere = |addr| {
            let overlay = state.tunnel();
            overlay.is_some_and(|overlay| overlay.remote.contains_key(addr))
        };
        let links = routing.links.iter().map(|link| (link.name.as_str(), link));
        let links: BTreeMap<_, _> = links.collect();
        let routes: BTreeSet<_> = routing.routes.iter().copied().collect();
        let neighbours: BTreeSet<_> = routing.neighbours.iter().copied().collect();
        let ours = self.attached.iter().filter(|((on, _), _)| on == id);
        for ((_, addr), attached) in ours.filter(|((_, addr), _)| !is_elsewhere(addr)) {
            let before = found.len();
            let Some(link) = links.get(interface_name(*addr).as_str()) else {
                found.push(format!("container {addr} has no interface"));
                continue;
            };
            if !link.up {
                found.push(format!("container {addr} has an interface that is down"));
            }
            let mac = attached.mac;
            for route in way.routes(*addr, link.index) {
                if !routes.contains(&(route, true)) {
                    found.push(format!("container {addr} has no route"));
                }
                if !neighbours.contains(&(link.index, route.to.addr, mac)) {
                    found.push(format!("container {addr} has no neighbour entry"));
                }
            }
            if found.len() > before {
                way.reach((*addr, mac), link.index, &mut batch);
            }
        }
        (batch, found)
    }

    /// Restores any missing configuration on the network's side of the attached containers.
    pub(crate) fn repair_containers(&mut self, id: &str) -> Result<(), KernelError> {
        let has_containers = self.has_containers(id);
        let Some(network) = self.networks.get_mut(id).filter(|_| has_containers) else {
            return Ok(());
        };
        let routing = network.routing()?;
        let (batch, _) = self.plan_containers(id, &routing);
        self.networks.get_mut(id).map_or(Ok(()), |network| {
            network.route.apply_ignoring(batch, &[Errno::ENODEV])
        })
    }

    /// Returns whether the interface of any attached container is missing from its network.
    pub(crate) fn is_an_interface_missing(&mut self) -> bool {
        self.networks.iter_mut().any(|(id, network)| {
            let Ok(links) = network.route.links() else {
                return false;
            };
            let names: BTreeSet<_> = links.iter().map(|link| &link.name).collect();
            let mut attached = self.attached.keys().filter(|(on, _)| on == id);
            attached.any(|(_, addr)| !names.contains(&interface_name(*addr)))
        })
    }

    /// Describes the missing configuration on the network's side of the attached containers.
    pub(crate) fn container_differences(&mut self, id: &str, routing: &Routing) -> Vec<String> {
        let (_, found) = self.plan_containers(id, routing);
        if !found.is_empty()
            && let Some(network) = self.networks.get_mut(id)
        {
            network.forget_base();
        }
        found
    }
}

/// Chooses the name of a new interface in the container: the requested one, or else `eth` and the endpoint's number. If that is
/// present or requested for another endpoint, the lowest free number is used.
fn name_inside(
    endpoint: &Endpoint,
    all: &[Endpoint],
    present: &[&str],
) -> Result<String, AttachError> {
    if let Some(name) = endpoint.interface.clone() {
        if present.contains(&name.as_str()) {
            return Err(AttachError::InterfaceTaken { name });
        }
        return Ok(name);
    }
    let is_free = |name: &String| {
        !present.contains(&name.as_str())
            && all
                .iter()
                .all(|other| other.interface.as_ref() != Some(name))
    };
    let numbers = std::iter::once(endpoint.number).chain(0..u32::MAX);
    let mut names = numbers.map(|number| format!("eth{number}"));
    Ok(names
        .find(is_free)
        .expect("a namespace has fewer than 2^32 interfaces"))
}

/// Returns the existing veth pair of this attachment. If there is none, frees the name for a new pair.
fn find_pair(
    network: &mut Network,
    container: &OwnedFd,
    inside: &mut Socket,
    attachment: &Attachment<'_>,
) -> Result<Option<Link>, KernelError> {
    let name = interface_name(attachment.endpoint.addr);
    if let Some(link) = network.route.link(&name)? {
        let here = network.route.namespace_id(container.as_fd())?;
        if let Some((peer, _)) = link.peer.filter(|(_, peer)| Some(*peer) == here) {
            ensure_mac(inside, peer, attachment.mac)?;
            return Ok(Some(link));
        }
        // The pair belongs to a previous owner of the address. Its namespace is destroyed about 30 ms after its last
        // process exits, so rename the interface to free the name now.
        let mut batch = Batch::default();
        batch.link_up(link.index, false);
        batch.rename(link.index, &format!("x{:x}", link.index));
        network.route.apply_ignoring(batch, &[Errno::ENODEV])?;
    }
    Ok(None)
}

fn create_pair(
    network: &mut Network,
    container: &OwnedFd,
    attachment: &Attachment<'_>,
    there: &str,
    mtu: u32,
) -> Result<Link, KernelError> {
    let name = interface_name(attachment.endpoint.addr);
    let mut batch = Batch::default();
    batch.add_veth(
        (&name, GATEWAY_MAC),
        (there, attachment.mac),
        container.as_fd(),
        mtu,
    );
    network.route.apply(batch)?;
    let missing = || KernelError::new(format!("interface {name}"), &Errno::ENODEV.into());
    network
        .route
        .link(&name)?
        .filter(|link| link.peer.is_some())
        .ok_or_else(missing)
}

/// Gives the container's end of a pair its hardware address, if it has another.
fn ensure_mac(inside: &mut Socket, index: u32, mac: Mac) -> Result<(), KernelError> {
    let links = inside.links()?;
    if links
        .iter()
        .any(|link| link.index == index && link.mac != Some(mac))
    {
        let mut batch = Batch::default();
        batch.set_mac(index, mac);
        inside.apply(batch)?;
    }
    Ok(())
}

/// Returns the name of the network's end of the veth pair for this container address.
fn interface_name(addr: Ipv4Addr) -> String {
    format!("{INTERFACE_PREFIX}{:08x}", u32::from(addr))
}

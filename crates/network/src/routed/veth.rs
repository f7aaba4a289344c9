//! The veth pair between a container and the namespace of a routed network.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    os::fd::BorrowedFd,
    sync::Arc,
};

use nix::errno::Errno;

use crate::{
    endpoint::{Attachment, ContainerRoutes, GATEWAY_MAC, INTERFACE_PREFIX, Target},
    error::AttachError,
    model::NetworkState,
    netlink::{
        Batch, KernelError, Plan, Routing, Socket,
        link::{Link, Mac},
    },
};

/// Creates or finds the container's pair, and configures both ends. `socket` is in the network's namespace.
pub(crate) fn connect(
    socket: &mut Socket,
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
    mtu: u32,
) -> Result<(), AttachError> {
    let failed = |doing| attachment.failed(doing);
    let found = find_pair(socket, target, attachment);
    let link = if let Some(link) = found.map_err(failed("find the container's interface"))? {
        link
    } else {
        let name = target.free_name(attachment)?;
        create_pair(socket, target.namespace, attachment, &name, mtu)
            .map_err(failed("create the container's interface"))?
    };
    let mut outside = Batch::default();
    let container = (attachment.endpoint.addr, attachment.mac);
    attachment.way.reach(container, link.index, &mut outside);
    socket
        .apply(outside)
        .map_err(failed("add the route to the container"))?;
    let (peer, _) = link.peer.expect("a pair has two ends");
    // Everything except rules is replaced. A rule may already exist, or may already be deleted.
    target
        .socket
        .apply_ignoring(attachment.inside(peer), &[Errno::EEXIST, Errno::ENOENT])
        .map_err(failed("configure the container's interface"))?;
    let settled = target.socket.settle(peer);
    settled
        .and_then(|()| socket.settle(link.index))
        .map_err(failed("bring up the container's interface"))
}

/// Plans the network's end of the pairs of `containers`. A missing interface cannot be restored here; its container must be
/// attached again.
pub(crate) fn plan(
    state: &Arc<NetworkState>,
    containers: impl Iterator<Item = (Ipv4Addr, Mac)>,
    routing: &Routing,
) -> Plan {
    let (mut batch, mut found) = (Batch::default(), Vec::new());
    let way = ContainerRoutes::of(state);
    // An address that the desired state puts on another node takes precedence over a local container.
    let is_elsewhere = |addr: &Ipv4Addr| {
        let overlay = state.tunnel();
        overlay.is_some_and(|overlay| overlay.remote.contains_key(addr))
    };
    let links = routing.links.iter().map(|link| (link.name.as_str(), link));
    let links: BTreeMap<_, _> = links.collect();
    let routes: BTreeSet<_> = routing.routes.iter().copied().collect();
    let neighbours: BTreeSet<_> = routing.neighbours.iter().copied().collect();
    for (addr, mac) in containers.filter(|(addr, _)| !is_elsewhere(addr)) {
        let before = found.len();
        let Some(link) = links.get(interface_name(addr).as_str()) else {
            found.push(format!("container {addr} has no interface"));
            continue;
        };
        if !link.up {
            found.push(format!("container {addr} has an interface that is down"));
        }
        for route in way.routes(addr, link.index) {
            if !routes.contains(&(route, true)) {
                found.push(format!("container {addr} has no route"));
            }
            if !neighbours.contains(&(link.index, route.to.addr, mac)) {
                found.push(format!("container {addr} has no neighbour entry"));
            }
        }
        if found.len() > before {
            way.reach((addr, mac), link.index, &mut batch);
        }
    }
    Plan { batch, found }
}

/// Returns the existing veth pair of this attachment. If there is none, frees the name for a new pair.
fn find_pair(
    socket: &mut Socket,
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
) -> Result<Option<Link>, KernelError> {
    let name = interface_name(attachment.endpoint.addr);
    if let Some(link) = socket.link(&name)? {
        let here = socket.namespace_id(target.namespace)?;
        if let Some((peer, _)) = link.peer.filter(|(_, peer)| Some(*peer) == here) {
            ensure_mac(target.socket, peer, attachment.mac)?;
            return Ok(Some(link));
        }
        // The pair belongs to a previous owner of the address. Its namespace is destroyed about 30 ms after its last
        // process exits, so rename the interface to free the name now.
        let mut batch = Batch::default();
        batch.link_up(link.index, false);
        batch.rename(link.index, &format!("x{:x}", link.index));
        socket.apply_ignoring(batch, &[Errno::ENODEV])?;
    }
    Ok(None)
}

fn create_pair(
    socket: &mut Socket,
    container: BorrowedFd<'_>,
    attachment: &Attachment<'_>,
    there: &str,
    mtu: u32,
) -> Result<Link, KernelError> {
    let name = interface_name(attachment.endpoint.addr);
    let mut batch = Batch::default();
    batch.add_veth(
        (&name, GATEWAY_MAC),
        (there, attachment.mac),
        container,
        mtu,
    );
    socket.apply(batch)?;
    socket.existing_link(&name)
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

/// Returns whether the interface is the network's end of an attached container's pair.
pub(crate) fn is_in_use(link: &Link) -> bool {
    link.up && link.name.starts_with(INTERFACE_PREFIX)
}

/// Returns the address of the attached container that the interface leads to.
pub(crate) fn container_of(link: &Link) -> Option<Ipv4Addr> {
    let digits = link.name.strip_prefix(INTERFACE_PREFIX)?;
    let addr = u32::from_str_radix(digits, 16).ok()?;
    is_in_use(link).then(|| addr.into())
}

/// Returns the name of the network's end of the veth pair for this container address.
pub(crate) fn interface_name(addr: Ipv4Addr) -> String {
    format!("{INTERFACE_PREFIX}{:08x}", u32::from(addr))
}

//! A container's macvlan or ipvlan interface.
//!
//! The interface has no counterpart in the host's namespace, so it carries its own marks. It is created in the instance's
//! interface group, and exchanges the group for an alias when it is completely configured.

use std::{net::Ipv4Addr, os::fd::BorrowedFd};

use nix::errno::Errno;
use shoal_types::spec::LanMode;

use crate::{
    bridge::port::join_link,
    endpoint::{Attachment, Target},
    error::AttachError,
    netlink::{Batch, KernelError, Socket, stacked::Stacked},
};

fn alias(network: &str, addr: Ipv4Addr) -> String {
    format!("{network:.12} {addr}")
}

/// Returns whether the container already has the interface, and deletes an incomplete one. The addresses and routes of a
/// complete interface are left alone, because the container may have changed them.
pub(super) fn adopt(
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
    group: u32,
) -> Result<bool, AttachError> {
    let failed = attachment.failed("find the container's interface");
    let alias = alias(&attachment.endpoint.network, attachment.endpoint.addr);
    let links = target.socket.links().map_err(&failed)?;
    let mut batch = Batch::default();
    for incomplete in links.iter().filter(|link| link.group == group) {
        batch.delete_link(incomplete.index);
    }
    let found = links.iter().find(|link| link.alias == alias);
    if let Some(link) = found.filter(|_| target.takes_default_route) {
        attachment.set_default_route(&mut batch, link.index);
    }
    let applied = target.socket.apply_ignoring(batch, &[Errno::EACCES]);
    applied.map_err(&failed)?;
    Ok(found.is_some())
}

/// Creates and configures the interface. `socket` is in the namespace of the parent.
pub(super) fn create(
    socket: &mut Socket,
    (mode, parent, group): (LanMode, u32, u32),
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
) -> Result<(), AttachError> {
    let network = &attachment.state().name;
    if attachment.endpoint.mac.is_some() && !mode.has_own_mac() {
        return Err(AttachError::Unsupported {
            network: network.clone(),
            reason: "its containers have the MAC address of the parent interface: omit --mac-address",
        });
    }
    let name = target.free_name(attachment)?;
    let mut batch = Batch::default();
    batch.add_stacked(Stacked {
        mode,
        parent,
        namespace: target.namespace,
        group,
        mac: attachment.mac,
        mtu: attachment.state().mtu,
    });
    let refused = |source| AttachError::Stacking {
        network: network.clone(),
        source,
    };
    socket.apply(batch).map_err(refused)?;
    let links = target.socket.links().map_err(refused)?;
    let link = links.iter().find(|link| link.group == group);
    let missing = || refused(KernelError::new(name.as_str(), &Errno::ENODEV.into()));
    let index = link.ok_or_else(missing)?.index;
    let configured = configure(target, attachment, index, &name);
    if configured.is_err() {
        // The next attempt deletes it otherwise.
        let _ = target.socket.delete_link(index);
    }
    configured.map_err(attachment.failed("configure the container's interface"))
}

fn configure(
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
    index: u32,
    name: &str,
) -> Result<(), KernelError> {
    let mut batch = Batch::default();
    batch.rename(index, name);
    target.socket.apply(batch)?;
    join_link(target, attachment, index, name)?;
    let mut batch = Batch::default();
    let endpoint = attachment.endpoint;
    batch.replace_group_with_alias(index, &alias(&endpoint.network, endpoint.addr));
    target.socket.apply(batch)
}

/// Deletes the interface from a container's namespace. The namespace outlives the container's processes for a moment, and until
/// then no other interface on the parent could use the same MAC or IP address.
pub(crate) fn delete(
    namespace: BorrowedFd<'_>,
    network: &str,
    addr: Ipv4Addr,
) -> Result<(), KernelError> {
    let socket = Socket::route_in(namespace);
    let mut socket = socket.map_err(|error| KernelError::new("netlink socket", &error))?;
    let alias = alias(network, addr);
    match socket.links()?.iter().find(|link| link.alias == alias) {
        Some(link) => socket.delete_link(link.index),
        None => Ok(()),
    }
}

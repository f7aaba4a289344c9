//! The veth pair between a container and a bridge.

use std::{io, net::Ipv4Addr};

use nix::errno::Errno;

use super::plan::Segment;
use crate::{
    endpoint::{Attachment, Target},
    error::AttachError,
    netlink::{Batch, KernelError, Plan, Socket, link::Link},
    sys,
};

/// Returns the name of the host's end of the pair. The subnets of a host's bridges do not overlap, so it is unique. Network
/// managers ignore interfaces whose names start with `veth`.
pub(crate) fn name(addr: Ipv4Addr) -> String {
    format!("veths{:08x}", addr.to_bits())
}

/// Creates or finds the container's pair. `socket` is in the host's namespace.
///
/// The host's end comes up only after the container's end has been configured. If it is up, the container's end is
/// therefore left alone, because the container may have changed its addresses and routes since.
pub(crate) fn connect(
    socket: &mut Socket,
    segment: &Segment,
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
    mtu: u32,
) -> Result<(), AttachError> {
    let failed = |doing| attachment.failed(doing);
    let addr = attachment.endpoint.addr;
    let found = find(socket, target, addr).map_err(failed("find the container's interface"))?;
    let link = if let Some(link) = found {
        link
    } else {
        let inside = target.free_name(attachment)?;
        let mut batch = Batch::default();
        let peer = (inside.as_str(), attachment.mac);
        batch.add_bridge_port((&name(addr), segment.index), peer, target.namespace, mtu);
        let created = socket.apply(batch);
        if matches!(&created, Err(error) if error.errno() == Errno::EXFULL) {
            return Err(AttachError::BridgeFull(segment.state.name.clone()));
        }
        created
            .and_then(|()| socket.existing_link(&name(addr)))
            .map_err(failed("create the container's interface"))?
    };
    let (peer, _) = link.peer.expect("a pair has two ends");
    let configured = if link.up {
        let mut batch = Batch::default();
        if target.takes_default_route {
            attachment.set_default_route(&mut batch, peer);
        }
        target.socket.apply_ignoring(batch, &[Errno::EACCES])
    } else {
        configure(target, attachment, &link, peer)
    };
    configured.map_err(failed("configure the container's interface"))?;
    let mut plan = Plan::default();
    segment.plan_port(addr, &link, &mut plan);
    let mut bring_up = |batch| {
        socket.apply(batch)?;
        if link.up {
            return Ok(());
        }
        target.socket.settle(peer)?;
        socket.settle(link.index)?;
        // The bridge itself has no carrier until its first port is up.
        socket.settle(segment.index)?;
        // Setting the MAC address makes the kernel announce it. Neighbours may have cached that of a previous owner.
        let mut batch = Batch::default();
        batch.set_mac(peer, attachment.mac);
        target.socket.apply(batch)
    };
    bring_up(plan.batch).map_err(failed("bring up the container's interface"))
}

/// Configures both ends of a pair that is not up yet. `peer` is the index of the container's end.
fn configure(
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
    port: &Link,
    peer: u32,
) -> Result<(), KernelError> {
    // The host's end only passes frames on, and must not accept router advertisements.
    set_sysctls(&[(format!("ipv6/conf/{}/disable_ipv6", port.name), "1")])?;
    let inside = target.socket.link_at(peer)?.name;
    join_link(target, attachment, peer, &inside)
}

/// Configures the container's interface on a shared link, so that it announces its addresses to its neighbours.
pub(crate) fn join_link(
    target: &mut Target<'_>,
    attachment: &Attachment<'_>,
    index: u32,
    inside: &str,
) -> Result<(), KernelError> {
    let setting = if attachment.state().ipv6 {
        "ndisc_notify"
    } else {
        "disable_ipv6"
    };
    let sysctls = [
        (format!("ipv4/conf/{inside}/arp_notify"), "1"),
        (format!("ipv6/conf/{inside}/{setting}"), "1"),
    ];
    sys::in_namespace(target.namespace, || set_sysctls(&sysctls))
        .map_err(|error| KernelError::new("enter the namespace", &error))??;
    // EACCES means that the container has disabled IPv6 with a sysctl.
    let harmless = [Errno::EEXIST, Errno::EACCES];
    target
        .socket
        .apply_ignoring(attachment.inside(index), &harmless)
}

/// Returns the container's existing pair. If there is none, frees the name for a new pair.
fn find(
    socket: &mut Socket,
    target: &Target<'_>,
    addr: Ipv4Addr,
) -> Result<Option<Link>, KernelError> {
    let Some(link) = socket.link(&name(addr))? else {
        return Ok(None);
    };
    let here = socket.namespace_id(target.namespace)?;
    if link.peer.is_some_and(|(_, peer)| Some(peer) == here) {
        return Ok(Some(link));
    }
    // The pair belongs to a previous owner of the address.
    set_aside(socket, link.index)?;
    Ok(None)
}

/// Frees the name of an unused pair. Deleting the pair would take 30 ms, and renaming it does not.
pub(crate) fn set_aside(socket: &mut Socket, index: u32) -> Result<(), KernelError> {
    let mut batch = Batch::default();
    batch.link_up(index, false);
    batch.rename(index, &format!("vethx{index:x}"));
    socket.apply_ignoring(batch, &[Errno::ENODEV])
}

/// Updates the flags of a container's port, if it has one.
pub(super) fn update(
    socket: &mut Socket,
    segment: &Segment,
    addr: Ipv4Addr,
) -> Result<(), KernelError> {
    let link = socket.link(&name(addr))?;
    let Some(link) = link.filter(|link| link.up && link.master == Some(segment.index)) else {
        return Ok(());
    };
    let mut batch = Batch::default();
    batch.set_port_flags(link.index, segment.port_flags(addr));
    socket.apply_ignoring(batch, &[Errno::ENODEV])
}

/// Writes sysctls in the calling thread's namespace. Missing ones are skipped, because an interface has no IPv6 settings if
/// the kernel lacks IPv6 or the MTU is too small for it.
pub(super) fn set_sysctls(sysctls: &[(String, &str)]) -> Result<(), KernelError> {
    for (name, value) in sysctls {
        match sys::set_sysctl(name, value) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(KernelError::new(format!("sysctl net/{name}"), &error));
            }
            _ => {}
        }
    }
    Ok(())
}

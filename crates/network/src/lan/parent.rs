//! The parent interface of a LAN network.

use std::os::fd::BorrowedFd;

use crate::{
    error::ParentError,
    netlink::{Batch, KernelError, Socket},
};

/// The names of the veth pair that stands in for a missing parent.
const ISOLATED: [&str; 2] = ["parent", "peer"];
const ETHERNET_MTU: u16 = 1500;

enum Found {
    Interface(u32),
    /// The interface does not exist, but can be created as a VLAN.
    Vlan {
        trunk: u32,
        id: u16,
    },
}

/// Splits a name such as `eth0.10` into the trunk's name and the VLAN ID (IEEE 802.1Q).
fn vlan(name: &str) -> Option<(&str, u16)> {
    let (trunk, id) = name.rsplit_once('.')?;
    let id = id
        .parse::<u16>()
        .ok()
        .filter(|id| (1..=4094).contains(id))?;
    (!trunk.is_empty()).then_some((trunk, id))
}

fn find(host: &mut Socket, name: &str) -> Result<Found, ParentError> {
    if let Some(link) = host.link(name)? {
        return Ok(Found::Interface(link.index));
    }
    let missing = || ParentError::Missing(name.to_owned());
    let (trunk, id) = vlan(name).ok_or_else(missing)?;
    let trunk = host.link(trunk)?.ok_or_else(missing)?.index;
    Ok(Found::Vlan { trunk, id })
}

/// Fails unless the parent exists or is a VLAN of an existing interface.
pub(crate) fn check(host: &mut Socket, name: &str) -> Result<(), ParentError> {
    find(host, name).map(drop)
}

/// Returns the parent's index. A missing VLAN interface is created in the interface group `group`.
pub(super) fn provide(host: &mut Socket, name: &str, group: u32) -> Result<u32, ParentError> {
    match find(host, name)? {
        Found::Interface(index) => Ok(index),
        Found::Vlan { trunk, id } => {
            let mut batch = Batch::default();
            batch.add_vlan(name, trunk, id, group);
            host.apply(batch)?;
            Ok(host.existing_link(name)?.index)
        }
    }
}

/// Deletes the parent if [`provide`] created it.
pub(super) fn remove(host: &mut Socket, name: &str, group: u32) -> Result<(), KernelError> {
    if vlan(name).is_some()
        && let Some(link) = host.link(name)?
        && link.group == group
        && !link.is_bridge
    {
        host.delete_link(link.index)?;
    }
    Ok(())
}

/// Returns the index of a parent that leads nowhere, and creates it if needed. `socket` is in `namespace`. Docker uses a dummy
/// interface, but not every kernel has that module.
pub(super) fn isolated(
    socket: &mut Socket,
    namespace: BorrowedFd<'_>,
    mtu: Option<u16>,
) -> Result<u32, KernelError> {
    let [name, peer] = ISOLATED;
    if socket.link(name)?.is_none() {
        let mut batch = Batch::default();
        let mtu = mtu.unwrap_or(ETHERNET_MTU).into();
        let mac = |last| [0x02, 0x53, 0, 0, 0, last];
        batch.add_veth((name, mac(1)), (peer, mac(2)), namespace, mtu);
        socket.apply(batch)?;
    }
    // The parent has a carrier only while its peer is up.
    let mut batch = Batch::default();
    batch.link_up(socket.existing_link(peer)?.index, true);
    socket.apply(batch)?;
    Ok(socket.existing_link(name)?.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vlan_interface_name_needs_an_id_from_1_to_4094() {
        assert_eq!(vlan("eth0.10"), Some(("eth0", 10)));
        assert_eq!(vlan("eth0.10.4094"), Some(("eth0.10", 4094)));
        for name in ["eth0", "eth0.", "eth0.0", "eth0.4095", "eth0.x", ".10"] {
            assert_eq!(vlan(name), None, "{name}");
        }
    }
}

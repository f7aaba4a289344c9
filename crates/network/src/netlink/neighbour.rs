//! Neighbours and VXLAN forwarding entries (rtnetlink(7), `linux/neighbour.h`).

use std::net::IpAddr;

use libc::{
    NDA_DST, NDA_IFINDEX, NDA_LLADDR, NDA_PORT, NDA_VNI, RTM_DELNEIGH, RTM_GETNEIGH, RTM_NEWNEIGH,
};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_DUMP, NLM_F_REPLACE};
use netlink_packet_route::{
    AddressFamily,
    neighbour::{
        NeighbourAttribute::{Destination, LinkLayerAddress},
        NeighbourFlags, NeighbourHeader, NeighbourState,
    },
};

use super::{
    Batch, KernelError, Socket,
    ip::parse,
    link::{self, Mac},
};

/// A VXLAN forwarding entry, which maps a MAC address to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Forwarding {
    pub(crate) mac: Mac,
    /// The peer, or `None` if the kernel's entry is not a plain address.
    pub(crate) to: Option<IpAddr>,
}

impl Batch {
    /// Adds a permanent neighbour, so that no ARP request precedes the first packet.
    pub(crate) fn add_neighbour(&mut self, index: u32, addr: impl Into<IpAddr>, mac: Mac) {
        let addr = addr.into();
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let header = header(addr.into(), index, NeighbourState::Permanent);
        self.request(format!("neighbour {addr}"), RTM_NEWNEIGH, flags, header)
            .put([Destination(addr.into()), LinkLayerAddress(mac.into())]);
    }

    pub(crate) fn delete_neighbour(&mut self, index: u32, addr: IpAddr) {
        let label = format!("delete neighbour {addr}");
        let header = header(addr.into(), index, NeighbourState::empty());
        self.request(label, RTM_DELNEIGH, 0, header)
            .put([Destination(addr.into())]);
    }

    /// Sends a VXLAN interface's frames for `mac` to the node at `to`.
    pub(crate) fn add_forwarding(&mut self, index: u32, mac: Mac, to: IpAddr) {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let state = NeighbourState::Permanent | NeighbourState::NoArp;
        let header = header(AddressFamily::Bridge, index, state);
        self.request(
            format!("forwarding entry for {to}"),
            RTM_NEWNEIGH,
            flags,
            header,
        )
        .put([Destination(to.into()), LinkLayerAddress(mac.into())]);
    }

    /// Deletes the forwarding entry for `mac`, regardless of its destination.
    pub(crate) fn delete_forwarding(&mut self, index: u32, mac: Mac) {
        let label = format!("delete forwarding entry {mac:02x?}");
        let header = header(AddressFamily::Bridge, index, NeighbourState::empty());
        self.request(label, RTM_DELNEIGH, 0, header)
            .put([LinkLayerAddress(mac.into())]);
    }
}

impl Socket {
    /// The forwarding entries of a VXLAN interface.
    pub(crate) fn forwarding(&mut self, index: u32) -> Result<Vec<Forwarding>, KernelError> {
        let answers = self.query(|batch| {
            let mut header = link::header(index, None);
            header.interface_family = AddressFamily::Bridge;
            batch.request(
                "list of forwarding entries",
                RTM_GETNEIGH,
                NLM_F_DUMP,
                header,
            );
        })?;
        Ok(answers
            .iter()
            .filter(|answer| {
                NeighbourHeader::parse(&answer.payload).is_ok_and(|header| header.ifindex == index)
            })
            .filter_map(|answer| {
                let attrs = answer.attrs(12);
                // These attributes override the interface's port, VNI or outgoing interface.
                let overrides = [NDA_PORT, NDA_VNI, NDA_IFINDEX];
                let is_plain = overrides.iter().all(|kind| attrs.get(*kind).is_none());
                let to = attrs.get(NDA_DST).filter(|_| is_plain);
                Some(Forwarding {
                    mac: attrs.array(NDA_LLADDR)?,
                    to: to.and_then(parse),
                })
            })
            .collect())
    }

    /// Returns the interface index, IP address and MAC address of each permanent neighbour.
    pub(crate) fn neighbours(&mut self) -> Result<Vec<(u32, IpAddr, Mac)>, KernelError> {
        let answers = self.dump("list of neighbours", RTM_GETNEIGH, &[0; 12])?;
        Ok(answers
            .iter()
            .filter_map(|answer| {
                let header = NeighbourHeader::parse(&answer.payload).ok()?;
                let attrs = answer.attrs(12);
                let addr = parse(attrs.get(NDA_DST)?)?;
                let is_permanent = header.state.contains(NeighbourState::Permanent);
                is_permanent.then_some((header.ifindex, addr, attrs.array(NDA_LLADDR)?))
            })
            .collect())
    }
}

fn header(family: AddressFamily, index: u32, state: NeighbourState) -> NeighbourHeader {
    let mut header = NeighbourHeader::default();
    header.family = family;
    header.ifindex = index;
    header.state = state;
    // A forwarding entry belongs to the interface itself, not to a bridge that it is attached to.
    header
        .flags
        .set(NeighbourFlags::Own, family == AddressFamily::Bridge);
    header
}

//! Neighbours and VXLAN forwarding entries (rtnetlink(7), `linux/neighbour.h`).

use std::net::IpAddr;

use super::{
    Batch, KernelError, Received, Socket,
    ip::{family, octets, parse},
    link::Mac,
    message::{NLM_F_CREATE, NLM_F_REPLACE, link_header},
};

const RTM_NEWNEIGH: u16 = 28;
const RTM_DELNEIGH: u16 = 29;
const RTM_GETNEIGH: u16 = 30;
const AF_BRIDGE: u8 = 7;
const NUD_NOARP: u16 = 0x40;
const NUD_PERMANENT: u16 = 0x80;
/// Marks an entry as belonging to the interface itself, rather than to a bridge that the interface is attached to.
const NTF_SELF: u8 = 2;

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
        let fixed = neighbour(family(addr), index, NUD_PERMANENT, 0);
        self.message(format!("neighbour {addr}"), RTM_NEWNEIGH, flags, &fixed)
            .attr(1, &octets(addr))
            .attr(2, &mac);
    }

    pub(crate) fn delete_neighbour(&mut self, index: u32, addr: IpAddr) {
        let label = format!("delete neighbour {addr}");
        let fixed = neighbour(family(addr), index, 0, 0);
        self.message(label, RTM_DELNEIGH, 0, &fixed)
            .attr(1, &octets(addr));
    }

    /// Sends a VXLAN interface's frames for `mac` to the node at `to`.
    pub(crate) fn add_forwarding(&mut self, index: u32, mac: Mac, to: IpAddr) {
        let flags = NLM_F_CREATE | NLM_F_REPLACE;
        let fixed = neighbour(AF_BRIDGE, index, NUD_PERMANENT | NUD_NOARP, NTF_SELF);
        let label = format!("forwarding entry for {to}");
        self.message(label, RTM_NEWNEIGH, flags, &fixed)
            .attr(1, &octets(to))
            .attr(2, &mac);
    }

    /// Deletes the forwarding entry for `mac`, regardless of its destination.
    pub(crate) fn delete_forwarding(&mut self, index: u32, mac: Mac) {
        let label = format!("delete forwarding entry {mac:02x?}");
        let fixed = neighbour(AF_BRIDGE, index, 0, NTF_SELF);
        self.message(label, RTM_DELNEIGH, 0, &fixed).attr(2, &mac);
    }
}

impl Socket {
    /// The forwarding entries of a VXLAN interface.
    pub(crate) fn forwarding(&mut self, index: u32) -> Result<Vec<Forwarding>, KernelError> {
        let mut fixed = link_header(index, 0, 0);
        fixed[0] = AF_BRIDGE;
        let answers = self.dump("list of forwarding entries", RTM_GETNEIGH, &fixed)?;
        let is_here = |answer: &&Received| answer.payload.get(4..8) == Some(&index.to_ne_bytes());
        Ok(answers
            .iter()
            .filter(is_here)
            .filter_map(|answer| {
                let attrs = answer.attrs(12);
                // These attributes override the interface's port, VNI or outgoing interface.
                let is_plain = [6, 7, 8].iter().all(|kind| attrs.get(*kind).is_none());
                let to = attrs.get(1).filter(|_| is_plain);
                Some(Forwarding {
                    mac: attrs.array(2)?,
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
                let payload = &answer.payload;
                let index = u32::from_ne_bytes(payload.get(4..8)?.try_into().ok()?);
                let state = u16::from_ne_bytes(payload.get(8..10)?.try_into().ok()?);
                let attrs = answer.attrs(12);
                let addr = parse(attrs.get(1)?)?;
                (state & NUD_PERMANENT != 0).then_some((index, addr, attrs.array(2)?))
            })
            .collect())
    }
}

fn neighbour(family: u8, index: u32, state: u16, flags: u8) -> [u8; 12] {
    let mut fixed = [0; 12];
    fixed[0] = family;
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    fixed[8..10].copy_from_slice(&state.to_ne_bytes());
    fixed[10] = flags;
    fixed
}

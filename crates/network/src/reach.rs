//! Detects unreachable nodes by probing them over the same path as container traffic.
//!
//! Managers wait several seconds before they mark a node down, because its tasks are then replaced. New connections should
//! avoid the node sooner. So every node probes every other node several times a second, through the tunnel of the ingress
//! network. The probe is an ARP probe (RFC 5227) for the network's gateway address, which every node has. The peer's kernel
//! replies even if its daemon is down, and the underlay treats the probe like any other VXLAN traffic.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
};

use nix::{
    errno::Errno,
    sys::socket::{MsgFlags, recv, send},
};

use crate::{model::Overlay, netlink::link::Mac, overlay::mac_of_node, sys};

/// The number of missed replies after which a node counts as silent. One or two lost packets are normal.
const MAX_MISSED: u32 = 3;
/// The maximum number of responsive nodes to probe per round. With more nodes, probes rotate.
const AT_ONCE: usize = 25;

/// `ETH_P_ARP` (linux/if_ether.h).
const ETHERTYPE: u16 = 0x0806;
/// Hardware is Ethernet, the protocol IPv4, and their addresses have 6 and 4 bytes (RFC 826).
const FORMATS: [u8; 6] = [0, 1, 8, 0, 6, 4];
const REQUEST: [u8; 2] = [0, 1];
const REPLY: [u8; 2] = [0, 2];
/// The size of an Ethernet header and an ARP packet.
const FRAME: usize = 14 + 28;

/// The probe state of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    /// The nodes, by the MAC address of their VXLAN interface.
    nodes: BTreeMap<Mac, Node>,
    /// The last node in the previous round's rotation.
    last: Option<Mac>,
}

#[derive(Debug)]
struct Node {
    addr: IpAddr,
    /// The number of probes since the node's last reply.
    missed: u32,
}

impl Reach {
    /// Removes the nodes that are not in `peers`, and adds the new ones.
    fn keep_to(&mut self, peers: &BTreeSet<IpAddr>) {
        self.nodes.retain(|_, node| peers.contains(&node.addr));
        for addr in peers {
            let node = Node {
                addr: *addr,
                missed: 0,
            };
            self.nodes.entry(mac_of_node(*addr)).or_insert(node);
        }
    }

    fn hear(&mut self, from: Mac) {
        if let Some(node) = self.nodes.get_mut(&from) {
            node.missed = 0;
        }
    }

    fn silent(&self) -> BTreeSet<IpAddr> {
        let silent = self.nodes.values().filter(|node| node.missed >= MAX_MISSED);
        silent.map(|node| node.addr).collect()
    }

    /// Returns the nodes to probe, and counts a probe for each: the next nodes in the rotation, and every node that
    /// missed a reply.
    fn ask(&mut self) -> Vec<Mac> {
        let after = |mac: &Mac| self.last.is_none_or(|last| *mac > last);
        let (next, first): (Vec<Mac>, Vec<Mac>) = self.nodes.keys().partition(|mac| after(mac));
        let in_turn: Vec<Mac> = next.into_iter().chain(first).take(AT_ONCE).collect();
        self.last = in_turn.last().copied();
        let mut asked = Vec::new();
        for (mac, node) in &mut self.nodes {
            if node.missed > 0 || in_turn.contains(mac) {
                node.missed += 1;
                asked.push(*mac);
            }
        }
        asked
    }
}

/// The socket that sends probes into a network's tunnel.
#[derive(Debug)]
pub(crate) struct Prober {
    socket: OwnedFd,
    interface: u32,
}

impl Prober {
    /// Opens the socket on the VXLAN interface in the network's `namespace`.
    pub(crate) fn open(namespace: BorrowedFd<'_>, interface: u32) -> io::Result<Self> {
        let socket = sys::in_namespace(namespace, || sys::frames(ETHERTYPE, interface))??;
        Ok(Self { socket, interface })
    }

    pub(crate) fn is_at(&self, interface: u32) -> bool {
        self.interface == interface
    }

    /// Reads the replies to the previous probes, sends new probes, and returns the silent nodes.
    pub(crate) fn look(
        &self,
        reach: &mut Reach,
        overlay: &Overlay,
        gateway: Ipv4Addr,
    ) -> io::Result<BTreeSet<IpAddr>> {
        reach.keep_to(&overlay.peers);
        let mut frame = [0; FRAME];
        loop {
            match recv(self.socket.as_raw_fd(), &mut frame, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => {
                    if let Some(from) = answer(&frame[..length]) {
                        reach.hear(from);
                    }
                }
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        let silent = reach.silent();
        for to in reach.ask() {
            let frame = question(mac_of_node(overlay.local), to, gateway);
            match send(self.socket.as_raw_fd(), &frame, MsgFlags::MSG_DONTWAIT) {
                // Treat a full queue as a lost packet.
                Ok(_) | Err(Errno::EAGAIN | Errno::ENOBUFS) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(silent)
    }
}

/// Builds an ARP probe. Its sender address is 0.0.0.0, so the peer creates no neighbour entry and needs no return
/// route.
fn question(from: Mac, to: Mac, gateway: Ipv4Addr) -> Vec<u8> {
    let parts: [&[u8]; 9] = [
        &to,
        &from,
        &ETHERTYPE.to_be_bytes(),
        &FORMATS,
        &REQUEST,
        &from,
        &[0; 4],
        &[0; 6],
        &gateway.octets(),
    ];
    parts.concat()
}

/// Returns the sender of `frame` if it is an ARP reply.
fn answer(frame: &[u8]) -> Option<Mac> {
    let (header, arp) = frame.split_at_checked(14)?;
    let is_reply = arp.starts_with(&FORMATS) && arp.get(6..8) == Some(&REPLY);
    is_reply.then(|| header[6..12].try_into().expect("six bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u8) -> BTreeSet<IpAddr> {
        (1..=count).map(|n| IpAddr::from([192, 0, 2, n])).collect()
    }

    #[test]
    fn a_node_is_marked_unresponsive_after_three_missed_probes() {
        let peers = nodes(2);
        let (quiet, other) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
        let mut reach = Reach::default();
        reach.keep_to(&peers);
        for _ in 0..3 {
            assert_eq!(reach.silent(), BTreeSet::new());
            assert_eq!(reach.ask().len(), 2);
            reach.hear(mac_of_node(other));
        }
        assert_eq!(reach.silent(), [quiet].into());
        reach.hear(mac_of_node(quiet));
        assert_eq!(reach.silent(), BTreeSet::new());
    }

    #[test]
    fn an_unresponsive_node_is_probed_more_often_than_healthy_nodes() {
        let peers = nodes(60);
        let quiet = mac_of_node([192, 0, 2, 60].into());
        let mut reach = Reach::default();
        reach.keep_to(&peers);
        let mut asked = BTreeMap::new();
        for _ in 0..12 {
            let now = reach.ask();
            assert!(now.len() <= AT_ONCE + 1);
            for mac in now.into_iter().filter(|mac| *mac != quiet) {
                reach.hear(mac);
                *asked.entry(mac).or_insert(0) += 1;
            }
        }
        assert_eq!(asked.len(), 59);
        assert!(asked.values().all(|times| *times == 5), "{asked:?}");
        // The node was first probed in round 3 of 12.
        assert_eq!(reach.nodes[&quiet].missed, 10);
    }

    #[test]
    fn the_count_of_missed_probes_is_reset_when_a_node_rejoins() {
        let mut reach = Reach::default();
        reach.keep_to(&nodes(1));
        (0..3).for_each(|_| drop(reach.ask()));
        assert_eq!(reach.silent(), nodes(1));
        reach.keep_to(&BTreeSet::new());
        reach.keep_to(&nodes(1));
        assert_eq!(reach.silent(), BTreeSet::new());
    }

    #[test]
    fn only_a_well_formed_arp_reply_counts_as_a_probe_response() {
        let (here, there) = ([2, 0x42, 192, 0, 2, 1], [2, 0x42, 192, 0, 2, 2]);
        let mut frame = question(there, here, Ipv4Addr::new(10, 0, 0, 1));
        assert_eq!(answer(&frame), None);
        frame[20..22].copy_from_slice(&REPLY);
        assert_eq!(answer(&frame), Some(there));
        assert_eq!(answer(&frame[..13]), None);
        assert_eq!(answer(&frame[..16]), None);
    }
}

//! Path MTU discovery between nodes.
//!
//! Tunnel packets can be fragmented on their way, and some firewalls drop fragments. So the datapath makes the kernel learn
//! each path's MTU (RFC 1191). It periodically sends an unfragmentable datagram of the interface's full size, and a router
//! that cannot forward it reports its own MTU. The routes to that node's containers then get this MTU, so that senders use
//! smaller packets. If routers send no report, nothing changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
};

use crate::{model::Overlay, netlink::header_bytes, sys};

/// Known peers are probed again at every fourth call. Calls are a minute apart, and the kernel forgets a path MTU after
/// ten minutes (`net.ipv4.route.mtu_expires`).
const ASK_AGAIN: u32 = 4;
const UDP_HEADER: u32 = 8;
/// The largest datagram there is.
const LONGEST: u32 = 65_507;

#[derive(Debug, Default)]
pub(crate) struct Paths {
    looks: u32,
    /// The probe socket stays open, because the kernel ignores ICMP errors that match no socket.
    probe: Option<(IpAddr, UdpSocket)>,
    asked: BTreeSet<IpAddr>,
}

/// The results of probing the paths.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ProbeResult {
    /// The path MTU to each node for which it is lower than the interface's MTU.
    pub(crate) narrow: BTreeMap<IpAddr, u32>,
    /// Whether any node was probed for the first time. Its result arrives shortly.
    pub(crate) is_new: bool,
}

impl Paths {
    /// Probes the paths to all other nodes through an interface with the MTU `width`. Call this in the host's namespace.
    pub(crate) fn look(&mut self, overlay: &Overlay, width: u32) -> io::Result<ProbeResult> {
        let mut seen = ProbeResult::default();
        let mut local = SocketAddr::new(overlay.local, 0);
        // Behind 1:1 NAT, the host does not have the node's address.
        if local.is_ipv4() && UdpSocket::bind(local).is_err() {
            local.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        let prober = UdpSocket::bind(local)?;
        for peer in &overlay.peers {
            // Unreachable nodes are skipped here and detected elsewhere.
            let known = prober
                .connect(SocketAddr::new(*peer, overlay.port))
                .and_then(|()| sys::path_mtu(&prober));
            if let Ok(known) = known
                && known < width
            {
                seen.narrow.insert(*peer, known);
            }
        }
        self.looks += 1;
        let again = self.looks.is_multiple_of(ASK_AGAIN);
        self.asked.retain(|peer| overlay.peers.contains(peer));
        let due: Vec<IpAddr> = overlay
            .peers
            .iter()
            .filter(|peer| overlay.can_dial(**peer))
            .filter(|peer| again || !self.asked.contains(peer))
            .copied()
            .collect();
        if due.is_empty() {
            return Ok(seen);
        }
        let probe = match self.probe.take().filter(|(from, _)| *from == overlay.local) {
            Some((_, probe)) => probe,
            None => sys::path_probe(local)?,
        };
        let headers = header_bytes(overlay.local) + UDP_HEADER;
        let length = width.saturating_sub(headers).min(LONGEST);
        // Zeros are not a valid VXLAN header, so the peer drops the probe.
        let nothing = vec![0; usize::try_from(length).unwrap_or(0)];
        for peer in due {
            // A probe that cannot be sent is harmless.
            let _ = probe.send_to(&nothing, SocketAddr::new(peer, overlay.port));
            seen.is_new |= self.asked.insert(peer);
        }
        self.probe = Some((overlay.local, probe));
        Ok(seen)
    }
}

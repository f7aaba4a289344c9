//! Deletes connection tracking entries (`linux/netfilter/nfnetlink_conntrack.h`).

pub(super) mod flows;

use std::{
    borrow::Cow,
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use nix::errno::Errno;

use super::{
    Batch, KernelError, Received, Socket,
    ip::{AF_INET, AF_INET6, family, octets, parse},
    nft,
};
use crate::model::Protocol;

/// `NFNL_SUBSYS_CTNETLINK` with `IPCTNL_MSG_CT_GET` and `IPCTNL_MSG_CT_DELETE`.
const GET: u16 = 1 << 8 | 1;
const DELETE: u16 = 1 << 8 | 2;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_FILTER: u16 = 25;
const CTA_STATUS_MASK: u16 = 26;
/// Within a tuple.
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_DST_PORT: u16 = 3;
/// `CTA_IP_V4_DST` and `CTA_IP_V6_DST`.
const DESTINATIONS: [u16; 2] = [2, 4];
/// Bytes before the attributes: `struct nfgenmsg`.
const FIXED: usize = 4;
/// `IPS_SEEN_REPLY` (`linux/netfilter/nf_conntrack_common.h`).
const SEEN_REPLY: u32 = 2;
/// The filter flag that matches the source address (`net/netfilter/nf_internals.h`).
const FILTER_SOURCE: u32 = 1;
/// The filter flag that matches the protocol number.
const FILTER_PROTOCOL: u32 = 1 << 3;

/// The kernel scans the whole table for each filter. Above this number of addresses, one dump filtered here is faster.
const FEW: usize = 8;

/// Selects the connections to delete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connections {
    All,
    /// Connections that have not seen a reply.
    Unanswered,
}

impl Socket {
    /// Deletes the connections served by any of `addrs`, regardless of the VIP or port that they used. A client's next
    /// packet then starts a new connection: a datagram goes to another backend, and a TCP client gets a reset instead of a
    /// timeout.
    pub(crate) fn forget_connections_to(
        &mut self,
        addrs: &[IpAddr],
        which: Connections,
    ) -> Result<(), KernelError> {
        if addrs.len() > FEW {
            // A dump covers one IP version.
            let (v4, v6): (Vec<_>, Vec<_>) = addrs.iter().partition(|addr| addr.is_ipv4());
            self.forget_listed(&v4, which)?;
            return self.forget_listed(&v6, which);
        }
        let mut forget = |addr: &IpAddr| self.forget_at_once(*addr, which);
        addrs.iter().try_for_each(&mut forget)
    }

    fn forget_at_once(&mut self, addr: IpAddr, which: Connections) -> Result<(), KernelError> {
        let mut batch = Batch::default();
        of(&mut batch, DELETE, NLM_F_ACK, &[addr], which);
        match self.apply_ignoring(batch, &[Errno::ENOENT]) {
            // Kernels before 6.11 do not support filters on deletion.
            Err(error) if matches!(error.errno(), Errno::EINVAL | Errno::EOPNOTSUPP) => {
                self.forget_listed(&[addr], which)
            }
            result => result,
        }
    }

    fn forget_listed(&mut self, addrs: &[IpAddr], which: Connections) -> Result<(), KernelError> {
        if addrs.is_empty() {
            return Ok(());
        }
        let found = self.query(|batch| {
            of(batch, GET, NLM_F_DUMP, addrs, which);
        })?;
        let mut batch = Batch::default();
        for connection in &found {
            let attrs = connection.attrs(FIXED);
            let by = attrs.nested(CTA_TUPLE_REPLY).nested(CTA_TUPLE_IP);
            let is_of = |addr: &&IpAddr| by.get(source(**addr)) == Some(&octets(**addr)[..]);
            let Some(addr) = addrs.iter().find(is_of) else {
                continue;
            };
            let status = attrs.be32(CTA_STATUS);
            let is_answered = status.is_some_and(|status| status & SEEN_REPLY != 0);
            // Older kernels ignore the status filter.
            if which == Connections::Unanswered && is_answered {
                continue;
            }
            forget(&mut batch, format!("a connection to {addr}"), connection);
        }
        self.apply_ignoring(batch, &[Errno::ENOENT])
    }

    /// Deletes the connections whose replies are sent to `addr`.
    pub(crate) fn forget_replies_to(&mut self, addr: Ipv4Addr) -> Result<(), KernelError> {
        let label = "connections of an old uplink";
        let found = self.dump(label, GET, &nft::family(AF_INET, 0))?;
        let mut batch = Batch::default();
        for connection in &found {
            let reply = connection.attrs(FIXED).nested(CTA_TUPLE_REPLY);
            if reply.nested(CTA_TUPLE_IP).array(DESTINATIONS[0]) == Some(addr.octets()) {
                forget(&mut batch, label, connection);
            }
        }
        self.apply_ignoring(batch, &[Errno::ENOENT])
    }

    /// Deletes the UDP flows to any of `ports` at the addresses selected by `are_meant`.
    pub(crate) fn forget_datagrams_to(
        &mut self,
        ports: &BTreeSet<u16>,
        are_meant: impl Fn(IpAddr) -> bool,
    ) -> Result<(), KernelError> {
        let mut found = Vec::new();
        // A filter covers one IP version.
        for version in [AF_INET, AF_INET6] {
            found.extend(self.query(|batch| {
                let label = "list of UDP flows";
                batch
                    .message(label, GET, NLM_F_DUMP, &nft::family(version, 0))
                    .nest(CTA_TUPLE_ORIG, |b| {
                        b.nest(CTA_TUPLE_PROTO, |b| {
                            b.attr(CTA_PROTO_NUM, &[Protocol::Udp as u8]);
                        });
                    })
                    .nest(CTA_FILTER, |b| {
                        b.attr_u32(1, FILTER_PROTOCOL).attr_u32(2, 0);
                    });
            })?);
        }
        let mut batch = Batch::default();
        for connection in &found {
            let sent = connection.attrs(FIXED).nested(CTA_TUPLE_ORIG);
            let (by, addrs) = (sent.nested(CTA_TUPLE_PROTO), sent.nested(CTA_TUPLE_IP));
            let port = by.array(CTA_PROTO_DST_PORT).map(u16::from_be_bytes);
            let addr = DESTINATIONS
                .iter()
                .find_map(|kind| parse(addrs.get(*kind)?));
            // Older kernels ignore the protocol filter.
            let is_datagram = by.get(CTA_PROTO_NUM) == Some(&[Protocol::Udp as u8]);
            let is_to_port = port.is_some_and(|port| ports.contains(&port));
            if is_datagram && is_to_port && addr.is_some_and(&are_meant) {
                forget(&mut batch, "UDP flow to a host port", connection);
            }
        }
        self.apply_ignoring(batch, &[Errno::ENOENT])
    }
}

/// Adds the deletion of a dumped connection to `batch`.
fn forget(batch: &mut Batch, label: impl Into<Cow<'static, str>>, connection: &Received) {
    request_about(batch, label, DELETE, NLM_F_ACK, connection);
}

/// Starts a request that names a dumped connection.
fn request_about<'a>(
    batch: &'a mut Batch,
    label: impl Into<Cow<'static, str>>,
    kind: u16,
    flags: u16,
    connection: &Received,
) -> &'a mut Batch {
    let version = connection.payload.first().copied().unwrap_or(0);
    let message = batch.message(label, kind, flags, &nft::family(version, 0));
    for kind in [CTA_TUPLE_ORIG, CTA_ZONE, CTA_ID] {
        if let Some(value) = connection.attrs(FIXED).get(kind) {
            message.attr(kind, value);
        }
    }
    message
}

/// Adds a request for the IP version of `addrs`. If there is only one address, it selects the connections served by
/// that address.
fn of(batch: &mut Batch, kind: u16, flags: u16, addrs: &[IpAddr], which: Connections) {
    let label = match addrs {
        [addr] => format!("connections to {addr}"),
        several => format!("connections to {} addresses", several.len()),
    };
    let version = addrs.first().map_or(0, |addr| family(*addr));
    batch.message(label, kind, flags, &nft::family(version, 0));
    if let [addr] = *addrs {
        batch
            .nest(CTA_TUPLE_REPLY, |b| {
                b.nest(CTA_TUPLE_IP, |b| {
                    b.attr(source(addr), &octets(addr));
                });
            })
            .nest(CTA_FILTER, |b| {
                b.attr_u32(1, 0).attr_u32(2, FILTER_SOURCE);
            });
    }
    if which == Connections::Unanswered {
        batch
            .attr_be32(CTA_STATUS, 0)
            .attr_be32(CTA_STATUS_MASK, SEEN_REPLY);
    }
}

/// `CTA_IP_V4_SRC` or `CTA_IP_V6_SRC`.
fn source(addr: IpAddr) -> u16 {
    if addr.is_ipv4() { 1 } else { 3 }
}

#[cfg(test)]
mod tests {
    use std::{
        net::{TcpListener, TcpStream, UdpSocket},
        process::Command,
        thread,
    };

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    const TRACK: &str = "ip link set lo up && nft 'add table inet t; \
        add chain inet t in { type filter hook input priority 0; }; add rule inet t in ct state new accept'";

    type Forget = fn(&mut Socket, IpAddr, Connections) -> Result<(), KernelError>;

    /// Tests `forget` in a new namespace, with an unanswered and an established connection to
    /// `addr`, and one to `other`.
    fn forgotten(addr: IpAddr, other: IpAddr, forget: Forget) {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let tracking = Command::new("sh").args(["-c", TRACK]).status().unwrap();
        assert!(tracking.success());
        let [mut list, mut socket] = [(); 2].map(|()| Socket::netfilter().unwrap());
        let mut known = |addr| {
            let found = list.query(|batch| {
                of(batch, GET, NLM_F_DUMP, &[addr], Connections::All);
            });
            found.unwrap().len()
        };
        let server = UdpSocket::bind((addr, 0)).unwrap();
        let elsewhere = UdpSocket::bind((other, 0)).unwrap();
        let asks = |server: &UdpSocket| {
            let client = UdpSocket::bind((server.local_addr().unwrap().ip(), 0)).unwrap();
            client.send_to(b"?", server.local_addr().unwrap()).unwrap();
            client.local_addr().unwrap()
        };
        server.send_to(b"!", asks(&server)).unwrap();
        asks(&server);
        asks(&elsewhere);
        let listener = TcpListener::bind((addr, 0)).unwrap();
        let _connected = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert_eq!((known(addr), known(other)), (3, 1));
        for (which, left) in [
            (Connections::Unanswered, 2),
            (Connections::All, 0),
            (Connections::All, 0),
        ] {
            forget(&mut socket, addr, which).unwrap();
            assert_eq!((known(addr), known(other)), (left, 1), "{which:?}");
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn conntrack_entries_can_be_deleted_by_address() {
        let ways: [Forget; 3] = [
            |socket, addr, which| socket.forget_connections_to(&[addr], which),
            |socket, addr, which| socket.forget_listed(&[addr], which),
            |socket, addr, which| socket.forget_connections_to(&[addr; FEW + 1], which),
        ];
        for forget in ways {
            let [addr, other] = ["127.0.0.1", "127.0.0.2"].map(|addr| addr.parse().unwrap());
            thread::spawn(move || forgotten(addr, other, forget))
                .join()
                .unwrap();
        }
    }
}

//! Lists the flows that connection tracking knows, and marks or deletes single ones.

use std::net::{IpAddr, SocketAddr};

use netlink_packet_core::NLM_F_DUMP;
use nix::errno::Errno;

use super::{
    CTA_PROTO_DST_PORT, CTA_PROTO_NUM, CTA_STATUS, CTA_TUPLE_IP, CTA_TUPLE_ORIG, CTA_TUPLE_PROTO,
    CTA_TUPLE_REPLY, Connections, DELETE, DESTINATIONS, FIXED, GET, SEEN_REPLY, of, request_about,
};
use crate::{
    model::Protocol,
    netlink::{Attrs, Batch, KernelError, Received, Socket, nft, parse},
};

/// `IPCTNL_MSG_CT_NEW`. Without `NLM_F_CREATE`, it changes an existing entry.
const CHANGE: u16 = 1 << 8;
const CTA_PROTOINFO: u16 = 4;
const CTA_MARK: u16 = 8;
const CTA_MARK_MASK: u16 = 21;
const CTA_PROTO_SRC_PORT: u16 = 2;
/// `CTA_IP_V4_SRC` and `CTA_IP_V6_SRC`.
const SOURCES: [u16; 2] = [1, 3];
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;
/// `enum tcp_conntrack` (`linux/netfilter/nf_conntrack_tcp.h`).
const SYN_RECV: u8 = 2;
const ESTABLISHED: u8 = 3;
const FIN_WAIT: u8 = 4;
const CLOSE_WAIT: u8 = 5;
/// `IP_CT_TCP_FLAG_CLOSE_INIT`: this direction has sent the first FIN.
const CLOSE_INIT: u8 = 4;

/// The requests in one batch. A rootless daemon cannot enlarge its socket's buffers.
const BATCH: usize = 200;

/// The addresses of the packets in one direction of a flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tuple {
    pub(crate) source: SocketAddr,
    pub(crate) destination: SocketAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// UDP, ICMP or another protocol without connections.
    Datagrams,
    /// SCTP.
    Association,
    /// TCP in both directions.
    Open,
    /// The client has sent its FIN, and may wait for the server's data.
    ClosedByClient,
    ClosedByServer,
    /// TCP before the server's first reply, or after both FINs or a reset.
    Closed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flow {
    /// The packets that the client sends, before any translation.
    pub(crate) original: Tuple,
    /// The packets that the server sends, before any translation.
    pub(crate) reply: Tuple,
    pub(crate) phase: Phase,
    pub(crate) is_answered: bool,
    pub(crate) mark: u32,
}

/// A flow, and the kernel's message that identifies its entry.
#[derive(Debug)]
pub(crate) struct Tracked {
    pub(crate) flow: Flow,
    entry: Received,
}

/// The flows to list. Older kernels ignore [`Selection::ServedBy`], and list more.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Selection {
    All,
    ServedBy(IpAddr),
    Marked(u32),
}

impl Socket {
    pub(crate) fn flows(&mut self, selection: Selection) -> Result<Vec<Tracked>, KernelError> {
        let both_versions = nft::family(0, 0);
        let entries = self.query(|batch| match selection {
            Selection::All => {
                batch.message("list of flows", GET, NLM_F_DUMP, &both_versions);
            }
            Selection::ServedBy(addr) => of(batch, GET, NLM_F_DUMP, &[addr], Connections::All),
            Selection::Marked(mark) => {
                batch
                    .message("list of marked flows", GET, NLM_F_DUMP, &both_versions)
                    .attr_be32(CTA_MARK, mark)
                    .attr_be32(CTA_MARK_MASK, u32::MAX);
            }
        })?;

        let tracked = |entry: Received| {
            let flow = flow(entry.attrs(FIXED))?;
            Some(Tracked { flow, entry })
        };
        Ok(entries.into_iter().filter_map(tracked).collect())
    }

    pub(crate) fn forget_flows(&mut self, flows: &[&Tracked]) -> Result<(), KernelError> {
        self.for_each_flow(flows, |batch, entry| {
            request_about(batch, "deletion of a flow", DELETE, 0, entry);
        })
    }

    pub(crate) fn mark_flows(&mut self, flows: &[&Tracked], mark: u32) -> Result<(), KernelError> {
        self.for_each_flow(flows, |batch, entry| {
            request_about(batch, "mark of a flow", CHANGE, 0, entry).attr_be32(CTA_MARK, mark);
        })
    }

    fn for_each_flow(
        &mut self,
        flows: &[&Tracked],
        request: impl Fn(&mut Batch, &Received),
    ) -> Result<(), KernelError> {
        for flows in flows.chunks(BATCH) {
            let mut batch = Batch::default();
            for tracked in flows {
                request(&mut batch, &tracked.entry);
            }
            // An entry may have expired since it was listed.
            self.apply_ignoring(batch, &[Errno::ENOENT])?;
        }
        Ok(())
    }
}

fn flow(attrs: Attrs<'_>) -> Option<Flow> {
    let original = attrs.nested(CTA_TUPLE_ORIG);
    let [protocol] = original.nested(CTA_TUPLE_PROTO).array(CTA_PROTO_NUM)?;
    let phase = if protocol == Protocol::Tcp as u8 {
        tcp_phase(attrs.nested(CTA_PROTOINFO).nested(CTA_PROTOINFO_TCP))?
    } else if protocol == Protocol::Sctp as u8 {
        Phase::Association
    } else {
        Phase::Datagrams
    };

    Some(Flow {
        original: tuple(original)?,
        reply: tuple(attrs.nested(CTA_TUPLE_REPLY))?,
        phase,
        is_answered: attrs.be32(CTA_STATUS)? & SEEN_REPLY != 0,
        mark: attrs.be32(CTA_MARK).unwrap_or(0),
    })
}

fn tcp_phase(tcp: Attrs<'_>) -> Option<Phase> {
    let [state] = tcp.array(CTA_PROTOINFO_TCP_STATE)?;
    let [flags] = tcp.array(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL)?;
    Some(match state {
        SYN_RECV | ESTABLISHED => Phase::Open,
        FIN_WAIT | CLOSE_WAIT if flags & CLOSE_INIT != 0 => Phase::ClosedByClient,
        FIN_WAIT | CLOSE_WAIT => Phase::ClosedByServer,
        _ => Phase::Closed,
    })
}

fn tuple(attrs: Attrs<'_>) -> Option<Tuple> {
    let (addrs, ports) = (attrs.nested(CTA_TUPLE_IP), attrs.nested(CTA_TUPLE_PROTO));
    let end = |kinds: [u16; 2], port| {
        let addr = kinds.iter().find_map(|kind| parse(addrs.get(*kind)?))?;
        // ICMP has no ports.
        let port = ports.array(port).map_or(0, u16::from_be_bytes);
        Some(SocketAddr::new(addr, port))
    };
    Some(Tuple {
        source: end(SOURCES, CTA_PROTO_SRC_PORT)?,
        destination: end(DESTINATIONS, CTA_PROTO_DST_PORT)?,
    })
}

//! Expressions: the instructions that rules are made of.

use std::net::{IpAddr, Ipv4Addr};

use super::{NFPROTO_IPV4, NFPROTO_IPV6};
use crate::netlink::{Batch, Net, octets};

/// Registers of four bytes; consecutive ones make the fields of a concatenation (`NFT_REG32_00`).
pub(crate) mod reg {
    pub(crate) const VERDICT: u32 = 0;
    pub(crate) const R0: u32 = 8;
    pub(crate) const R1: u32 = 9;
    pub(crate) const R2: u32 = 10;
    pub(crate) const R3: u32 = 11;
    /// The first register after an IPv6 address in `R0`.
    pub(crate) const R4: u32 = 12;
    pub(crate) const R5: u32 = 13;
}

pub(super) const NF_DROP: u32 = 0;
const NF_ACCEPT: u32 = 1;
const NFT_GOTO: u32 = (-4_i32).cast_unsigned();

const LINK_HEADER: u32 = 0;
pub(super) const NETWORK_HEADER: u32 = 1;
pub(super) const TRANSPORT_HEADER: u32 = 2;
/// `NFT_META`_* keys.
const META_MARK: u32 = 3;
const META_IIF: u32 = 4;
pub(super) const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
pub(super) const META_NFPROTO: u32 = 15;
pub(super) const META_L4PROTO: u32 = 16;
const META_IIFGROUP: u32 = 21;
/// `NFT_CT`_* keys.
const CT_STATE: u32 = 0;
const CT_DIRECTION: u32 = 1;
const CT_STATUS: u32 = 2;
const CT_MARK: u32 = 3;
const CT_PROTO_SRC: u32 = 11;
const CT_PROTO_DST: u32 = 12;
const CT_ZONE: u32 = 17;
/// Bits of a connection's state (`NF_CT_STATE_BIT`).
const ESTABLISHED_RELATED: u16 = 1 << 1 | 1 << 2;
const INVALID: u16 = 1;
const NEW: u16 = 1 << 3;
const IP_CT_DIR_ORIGINAL: u8 = 0;
const IP_CT_DIR_REPLY: u8 = 1;
const NTOH: u32 = 0;
const TCP_FIN: u8 = 0x01;
const TCP_ACK: u8 = 0x10;
/// The connection's destination was translated (`IPS_DST_NAT`).
const IPS_DST_NAT: u32 = 1 << 5;
const FIB_RESULT_OIF: u32 = 1;
const FIB_RESULT_ADDRTYPE: u32 = 3;
const FIB_F_SADDR: u32 = 1;
const FIB_F_DADDR: u32 = 2;
const FIB_F_IIF: u32 = 8;
const RTN_LOCAL: u32 = 2;
/// `NFT_CMP`_* operators.
pub(super) const EQUAL: u32 = 0;
pub(super) const UNEQUAL: u32 = 1;
const NFT_PAYLOAD_CSUM_INET: u32 = 1;
const NFT_SOCKET_TRANSPARENT: u32 = 0;
const NFT_DYNSET_OP_ADD: u32 = 0;
const NFT_LOOKUP_F_INV: u32 = 1;
const NFT_REJECT_TCP_RST: u32 = 1;
/// An ICMP or ICMPv6 error, depending on the packet.
const NFT_REJECT_ICMPX_UNREACH: u32 = 2;
const ICMPX_PORT_UNREACHABLE: u8 = 1;

/// The offset of a port in a TCP or UDP header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortField {
    Source = 0,
    Destination = 2,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Expr {
    /// Matches IPv4 packets. It must precede any expression that reads an address.
    IsV4,
    IsV6,
    /// Loads the IPv4 source address into a register.
    SourceAddress(u32),
    /// Loads the IPv6 source address into four registers.
    SourceAddress6(u32),
    DestinationAddress(u32),
    /// Loads the IPv6 destination address into four registers.
    DestinationAddress6(u32),
    DestinationPort(u32),
    Protocol(u32),
    /// Sets the packet's mark from a register. The mark is cleared when the packet leaves the namespace.
    SetMark(u32),
    Mark(u32),
    MarkIs(u32),
    /// Clears the packet's mark.
    Unmark,
    /// Loads the last four bytes of the source MAC address, as a number.
    Sender(u32),
    /// Loads the last two bytes of the source MAC address.
    SenderLow(u32),
    /// Matches by whether the packet is in its connection's reply direction.
    IsReply(bool),
    /// Sets the connection's mark from a register.
    SetConnectionMark(u32),
    ConnectionMark(u32),
    ConnectionMarkIs(u32),
    /// Exempts the packet from connection tracking, and therefore from address translation.
    Untrack,
    /// Sets the 16-bit conntrack zone for the original direction only. It must run before connection tracking.
    SetOriginalZone(u32),
    /// A random number below `modulus`.
    Random {
        to: u32,
        modulus: u32,
    },
    /// Loads a number into `R0`, in a form that `nft` can list as the key of a lookup.
    Constant(u32),
    /// Looks up the key that starts at `R0` in a map, and stores the value at `R0`. The rule ends if the key is absent.
    Map(&'static str),
    /// Like `Map`, for a verdict map.
    VerdictMap(&'static str),
    /// Matches if the key that starts at `R0` is in the set.
    In(&'static str),
    NotIn(&'static str),
    /// Adds the key that starts at `R0` to a dynamic set, for this number of milliseconds.
    AddTo(&'static str, u64),
    /// The interface's name starts with this.
    FromPrefix(String),
    ToPrefix(String),
    /// Matches the group of the incoming interface.
    FromGroup(u32),
    /// The name of the interface that the packet came by.
    Incoming(u32),
    Outgoing(u32),
    /// The interface has this name.
    From(&'static str),
    To(&'static str),
    SourceIn(Net),
    DestinationIn(Net),
    DestinationOutside(Net),
    /// Matches if the reverse path check fails.
    SourceIsElsewhere,
    ProtocolIs(u8),
    PortIs(PortField, u16),
    /// Matches a TCP packet with the flag ACK, which the first packet of a connection lacks.
    HasAck,
    HasFin,
    /// Loads the incoming interface's index, both TCP ports and the sequence number, from `R0` on.
    Segment,
    /// Rewrites a port of a TCP or UDP packet, without connection tracking.
    SetPort {
        field: PortField,
        to: u16,
        is_tcp: bool,
    },
    /// Matches an IPv4 packet whose TTL is 1, and sets the TTL to 2.
    ExtendLastHop,
    /// Like `ExtendLastHop`, for the hop limit of IPv6.
    ExtendLastHop6,
    /// Translates the destination port of an IPv4 connection.
    DnatPort(u16),
    /// The destination is an address of this namespace.
    DestinationIsLocal,
    /// Matches the original direction of a connection without DNAT.
    NotTranslated,
    /// Matches both directions of a connection with DNAT.
    IsTranslated,
    /// Matches the packets of a connection that has not seen a reply.
    IsNew,
    /// Matches packets that connection tracking has rejected.
    IsInvalid,
    /// Matches packets without an incoming interface. After routing, these are the host's own and the bridged ones.
    HasNoIncoming,
    /// The source is not an address of this namespace.
    SourceIsRemote,
    /// Overwrites the destination port with the one before DNAT. The checksum is not updated.
    WriteOriginalPort,
    /// Undoes `WriteOriginalPort`.
    WriteTranslatedPort,
    /// Matches established and related connections.
    IsAccepted,
    /// Like `IsAccepted`, in the form that iptables requires in its tables.
    IsAcceptedForIptables,
    /// Translates the destination to the IPv4 address in `R0`.
    DnatAddress,
    /// Translates the destination to the IPv6 address in `R0`.
    DnatAddress6,
    /// Translates the destination to the IPv4 address in `R0` and the port in `R1`.
    Dnat,
    /// Translates the destination to the IPv6 address in `R0` and the port in `R4`.
    Dnat6,
    /// Translates the destination to this address.
    DnatTo(Ipv4Addr),
    /// Matches if an ordinary socket of this namespace would receive the packet.
    HasSocket,
    Snat(IpAddr),
    Masquerade,
    /// Ends the chain. Other chains can still drop the packet.
    Accept,
    Drop,
    RejectTcp,
    RejectPort,
}

impl Expr {
    pub(super) fn encode(&self, batch: &mut Batch) {
        match self {
            Self::IsV4 => version(batch, NFPROTO_IPV4),
            Self::IsV6 => version(batch, NFPROTO_IPV6),
            Self::SourceAddress(to) => payload(batch, *to, NETWORK_HEADER, 12, 4),
            Self::SourceAddress6(to) => payload(batch, *to, NETWORK_HEADER, 8, 16),
            Self::DestinationAddress(to) => payload(batch, *to, NETWORK_HEADER, 16, 4),
            Self::DestinationAddress6(to) => payload(batch, *to, NETWORK_HEADER, 24, 16),
            // The same place in the headers of TCP, UDP and SCTP.
            Self::DestinationPort(to) => payload(batch, *to, TRANSPORT_HEADER, 2, 2),
            Self::Protocol(to) => meta(batch, META_L4PROTO, *to),
            Self::SetMark(from) => expr(batch, "meta", |b| {
                b.attr_be32(2, META_MARK).attr_be32(3, *from);
            }),
            Self::Mark(to) => meta(batch, META_MARK, *to),
            Self::MarkIs(mark) => {
                meta(batch, META_MARK, reg::R0);
                equals(batch, &mark.to_ne_bytes());
            }
            Self::Unmark => {
                immediate(batch, &[0; 4]);
                Self::SetMark(reg::R0).encode(batch);
            }
            Self::Sender(to) => link_number(batch, *to, 8, 4),
            Self::SenderLow(to) => link_number(batch, *to, 10, 2),
            Self::IsReply(is_reply) => {
                ct(batch, CT_DIRECTION);
                equals(batch, &[u8::from(*is_reply)]);
            }
            Self::SetConnectionMark(from) => expr(batch, "ct", |b| {
                b.attr_be32(2, CT_MARK).attr_be32(4, *from);
            }),
            Self::ConnectionMark(to) => expr(batch, "ct", |b| {
                b.attr_be32(1, *to).attr_be32(2, CT_MARK);
            }),
            Self::ConnectionMarkIs(mark) => {
                ct(batch, CT_MARK);
                equals(batch, &mark.to_ne_bytes());
            }
            Self::Untrack => expr(batch, "notrack", |_| {}),
            Self::SetOriginalZone(from) => expr(batch, "ct", |b| {
                b.attr_be32(2, CT_ZONE)
                    .attr(3, &[IP_CT_DIR_ORIGINAL])
                    .attr_be32(4, *from);
            }),
            Self::Random { to, modulus } => random(batch, *to, *modulus, 0),
            Self::Constant(value) => random(batch, reg::R0, 1, *value),
            Self::Map(set) => lookup(batch, set, Some(reg::R0)),
            Self::VerdictMap(set) => lookup(batch, set, Some(reg::VERDICT)),
            Self::In(set) => lookup(batch, set, None),
            Self::NotIn(set) => expr(batch, "lookup", |b| {
                b.attr_str(1, set)
                    .attr_be32(2, reg::R0)
                    .attr_be32(5, NFT_LOOKUP_F_INV);
            }),
            Self::AddTo(set, millis) => expr(batch, "dynset", |b| {
                b.attr_str(1, set)
                    .attr_be32(3, NFT_DYNSET_OP_ADD)
                    .attr_be32(4, reg::R0)
                    .attr(6, &millis.to_be_bytes());
            }),
            Self::FromPrefix(name) => interface(batch, META_IIFNAME, name.as_bytes()),
            Self::FromGroup(group) => {
                meta(batch, META_IIFGROUP, reg::R0);
                equals(batch, &group.to_ne_bytes());
            }
            Self::ToPrefix(name) => interface(batch, META_OIFNAME, name.as_bytes()),
            Self::Incoming(to) => meta(batch, META_IIFNAME, *to),
            Self::Outgoing(to) => meta(batch, META_OIFNAME, *to),
            Self::From(name) => interface(batch, META_IIFNAME, &padded(name)),
            Self::To(name) => interface(batch, META_OIFNAME, &padded(name)),
            Self::SourceIn(net) => within(batch, *net, [12, 8], EQUAL),
            Self::DestinationIn(net) => within(batch, *net, [16, 24], EQUAL),
            Self::DestinationOutside(net) => within(batch, *net, [16, 24], UNEQUAL),
            Self::SourceIsElsewhere => {
                fib(batch, FIB_RESULT_OIF, FIB_F_SADDR | FIB_F_IIF);
                equals(batch, &[0; 4]);
            }
            Self::ProtocolIs(protocol) => {
                meta(batch, META_L4PROTO, reg::R0);
                equals(batch, &[*protocol]);
            }
            Self::PortIs(field, port) => {
                payload(batch, reg::R0, TRANSPORT_HEADER, *field as u32, 2);
                equals(batch, &port.to_be_bytes());
            }
            Self::HasAck => has_tcp_flag(batch, TCP_ACK),
            Self::HasFin => has_tcp_flag(batch, TCP_FIN),
            Self::Segment => {
                meta(batch, META_IIF, reg::R0);
                payload(batch, reg::R1, TRANSPORT_HEADER, 0, 2);
                payload(batch, reg::R2, TRANSPORT_HEADER, 2, 2);
                payload(batch, reg::R3, TRANSPORT_HEADER, 4, 4);
            }
            Self::SetPort { field, to, is_tcp } => {
                immediate(batch, &to.to_be_bytes());
                let checksum_offset = if *is_tcp { 16 } else { 6 };
                expr(batch, "payload", |b| {
                    b.attr_be32(2, TRANSPORT_HEADER)
                        .attr_be32(3, *field as u32)
                        .attr_be32(4, 2)
                        .attr_be32(5, reg::R0)
                        .attr_be32(6, NFT_PAYLOAD_CSUM_INET)
                        .attr_be32(7, checksum_offset);
                });
            }
            Self::ExtendLastHop => extend_last_hop(batch, 8, Some(10)),
            Self::ExtendLastHop6 => extend_last_hop(batch, 7, None),
            Self::DnatPort(port) => {
                immediate(batch, &port.to_be_bytes());
                expr(batch, "nat", |b| {
                    b.attr_be32(1, 1)
                        .attr_be32(2, NFPROTO_IPV4.into())
                        .attr_be32(5, reg::R0);
                });
            }
            Self::DestinationIsLocal => {
                fib(batch, FIB_RESULT_ADDRTYPE, FIB_F_DADDR);
                equals(batch, &RTN_LOCAL.to_ne_bytes());
            }
            Self::NotTranslated => {
                ct(batch, CT_DIRECTION);
                equals(batch, &[0]);
                ct(batch, CT_STATUS);
                mask(batch, &IPS_DST_NAT.to_ne_bytes());
                equals(batch, &[0; 4]);
            }
            Self::IsTranslated => has_bit(batch, CT_STATUS, IPS_DST_NAT),
            Self::IsNew => has_bit(batch, CT_STATE, NEW.into()),
            Self::IsInvalid => has_bit(batch, CT_STATE, INVALID.into()),
            Self::IsAccepted => has_bit(batch, CT_STATE, ESTABLISHED_RELATED.into()),
            Self::HasNoIncoming => {
                meta(batch, META_IIF, reg::R0);
                equals(batch, &[0; 4]);
            }
            Self::SourceIsRemote => {
                fib(batch, FIB_RESULT_ADDRTYPE, FIB_F_SADDR);
                compare(batch, UNEQUAL, &RTN_LOCAL.to_ne_bytes());
            }
            Self::WriteOriginalPort => write_port(batch, CT_PROTO_DST, IP_CT_DIR_ORIGINAL),
            Self::WriteTranslatedPort => write_port(batch, CT_PROTO_SRC, IP_CT_DIR_REPLY),
            Self::IsAcceptedForIptables => expr(batch, "match", |b| {
                // `struct xt_conntrack_mtinfo3` (linux/netfilter/xt_conntrack.h), as long as the kernel aligns it:
                // `match_flags` are XT_CONNTRACK_STATE, and `state_mask` is the same as above.
                let mut info = [0; 168];
                info[146..148].copy_from_slice(&1_u16.to_ne_bytes());
                info[150..152].copy_from_slice(&ESTABLISHED_RELATED.to_ne_bytes());
                b.attr_str(1, "conntrack").attr_be32(2, 3).attr(3, &info);
            }),
            Self::DnatAddress => nat(batch, 1, NFPROTO_IPV4, None),
            Self::DnatAddress6 => nat(batch, 1, NFPROTO_IPV6, None),
            Self::Dnat => nat(batch, 1, NFPROTO_IPV4, Some(reg::R1)),
            Self::Dnat6 => nat(batch, 1, NFPROTO_IPV6, Some(reg::R4)),
            Self::DnatTo(addr) => {
                immediate(batch, &addr.octets());
                Self::DnatAddress.encode(batch);
            }
            Self::HasSocket => {
                expr(batch, "socket", |b| {
                    b.attr_be32(1, NFT_SOCKET_TRANSPARENT).attr_be32(2, reg::R0);
                });
                equals(batch, &[0]);
            }
            Self::Snat(addr) => {
                immediate(batch, &octets(*addr));
                let version = if addr.is_ipv4() {
                    NFPROTO_IPV4
                } else {
                    NFPROTO_IPV6
                };
                nat(batch, 0, version, None);
            }
            Self::Masquerade => expr(batch, "masq", |_| {}),
            Self::Accept => verdict(batch, NF_ACCEPT),
            Self::Drop => verdict(batch, NF_DROP),
            Self::RejectTcp => expr(batch, "reject", |b| {
                b.attr_be32(1, NFT_REJECT_TCP_RST);
            }),
            Self::RejectPort => expr(batch, "reject", |b| {
                b.attr_be32(1, NFT_REJECT_ICMPX_UNREACH)
                    .attr(2, &[ICMPX_PORT_UNREACHABLE]);
            }),
        }
    }
}

/// Appends a `goto` verdict for `chain` as the data of a verdict map element.
pub(super) fn goto(batch: &mut Batch, chain: &str) {
    batch.nest(2, |b| {
        b.attr_be32(1, NFT_GOTO).attr_str(2, chain);
    });
}

fn expr(batch: &mut Batch, name: &str, inside: impl FnOnce(&mut Batch)) {
    batch.nest(1, |b| {
        b.attr_str(1, name).nest(2, inside);
    });
}

fn random(batch: &mut Batch, to: u32, modulus: u32, offset: u32) {
    expr(batch, "numgen", |b| {
        b.attr_be32(1, to)
            .attr_be32(2, modulus)
            .attr_be32(3, 1)
            .attr_be32(4, offset);
    });
}

/// Loads a constant into `R0`.
fn immediate(batch: &mut Batch, value: &[u8]) {
    expr(batch, "immediate", |b| {
        b.attr_be32(1, reg::R0).value(2, value);
    });
}

fn verdict(batch: &mut Batch, verdict: u32) {
    expr(batch, "immediate", |b| {
        b.attr_be32(1, reg::VERDICT).nest(2, |b| {
            b.nest(2, |b| {
                b.attr_be32(1, verdict);
            });
        });
    });
}

fn lookup(batch: &mut Batch, set: &str, to: Option<u32>) {
    expr(batch, "lookup", |b| {
        b.attr_str(1, set).attr_be32(2, reg::R0);
        if let Some(to) = to {
            b.attr_be32(3, to);
        }
    });
}

fn payload(batch: &mut Batch, to: u32, base: u32, offset: u32, length: u32) {
    expr(batch, "payload", |b| {
        b.attr_be32(1, to)
            .attr_be32(2, base)
            .attr_be32(3, offset)
            .attr_be32(4, length);
    });
}

/// A number of `length` bytes in the Ethernet header, in the host's byte order.
fn link_number(batch: &mut Batch, to: u32, offset: u32, length: u32) {
    payload(batch, to, LINK_HEADER, offset, length);
    expr(batch, "byteorder", |b| {
        b.attr_be32(1, to)
            .attr_be32(2, to)
            .attr_be32(3, NTOH)
            .attr_be32(4, length)
            .attr_be32(5, length);
    });
}

fn meta(batch: &mut Batch, key: u32, to: u32) {
    expr(batch, "meta", |b| {
        b.attr_be32(1, to).attr_be32(2, key);
    });
}

fn ct(batch: &mut Batch, key: u32) {
    expr(batch, "ct", |b| {
        b.attr_be32(1, reg::R0).attr_be32(2, key);
    });
}

/// Matches if a value of the connection has any of these bits.
fn has_bit(batch: &mut Batch, key: u32, bits: u32) {
    ct(batch, key);
    mask(batch, &bits.to_ne_bytes());
    compare(batch, UNEQUAL, &[0; 4]);
}

fn has_tcp_flag(batch: &mut Batch, flag: u8) {
    payload(batch, reg::R0, TRANSPORT_HEADER, 13, 1);
    mask(batch, &[flag]);
    equals(batch, &[flag]);
}

/// Copies a port of the connection to the packet's destination port.
fn write_port(batch: &mut Batch, key: u32, direction: u8) {
    expr(batch, "ct", |b| {
        b.attr_be32(1, reg::R0)
            .attr_be32(2, key)
            .attr(3, &[direction]);
    });
    expr(batch, "payload", |b| {
        b.attr_be32(5, reg::R0)
            .attr_be32(2, TRANSPORT_HEADER)
            .attr_be32(3, 2)
            .attr_be32(4, 2);
    });
}

/// Changes the byte at `offset` of the network header from 1 to 2.
fn extend_last_hop(batch: &mut Batch, offset: u32, checksum_offset: Option<u32>) {
    payload(batch, reg::R0, NETWORK_HEADER, offset, 1);
    equals(batch, &[1]);

    immediate(batch, &[2]);
    expr(batch, "payload", |b| {
        b.attr_be32(2, NETWORK_HEADER)
            .attr_be32(3, offset)
            .attr_be32(4, 1)
            .attr_be32(5, reg::R0);
        if let Some(at) = checksum_offset {
            b.attr_be32(6, NFT_PAYLOAD_CSUM_INET).attr_be32(7, at);
        }
    });
}

fn equals(batch: &mut Batch, value: &[u8]) {
    compare(batch, EQUAL, value);
}

fn compare(batch: &mut Batch, how: u32, value: &[u8]) {
    expr(batch, "cmp", |b| {
        b.attr_be32(1, reg::R0).attr_be32(2, how).value(3, value);
    });
}

fn mask(batch: &mut Batch, mask: &[u8]) {
    let length = u32::try_from(mask.len()).expect("at most an address");
    expr(batch, "bitwise", |b| {
        b.attr_be32(1, reg::R0)
            .attr_be32(2, reg::R0)
            .attr_be32(3, length)
            .value(4, mask)
            .value(5, &vec![0; mask.len()]);
    });
}

/// Compares the address at the IPv4 or IPv6 offset with `net`.
fn within(batch: &mut Batch, net: Net, [v4, v6]: [u32; 2], how: u32) {
    let (offset, length, bits) = match net.addr {
        IpAddr::V4(_) => (v4, 4, 32_u8),
        IpAddr::V6(_) => (v6, 16, 128),
    };
    payload(batch, reg::R0, NETWORK_HEADER, offset, length);
    if net.prefix < bits {
        let ones = u128::MAX.checked_shl(128 - u32::from(net.prefix));
        let bytes = ones.unwrap_or(0).to_be_bytes();
        mask(batch, &bytes[..usize::from(bits / 8)]);
    }
    compare(batch, how, &octets(net.addr));
}

/// Matches packets of this IP version.
fn version(batch: &mut Batch, version: u8) {
    meta(batch, META_NFPROTO, reg::R0);
    equals(batch, &[version]);
}

fn fib(batch: &mut Batch, result: u32, flags: u32) {
    expr(batch, "fib", |b| {
        b.attr_be32(1, reg::R0)
            .attr_be32(2, result)
            .attr_be32(3, flags);
    });
}

/// Matches an interface name. A name of fewer than 16 bytes matches as a prefix.
fn interface(batch: &mut Batch, key: u32, name: &[u8]) {
    meta(batch, key, reg::R0);
    equals(batch, name);
}

/// Pads a name of at most 15 bytes to the kernel's fixed size.
pub(crate) fn padded(name: &str) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    bytes
}

fn nat(batch: &mut Batch, kind: u32, version: u8, port: Option<u32>) {
    expr(batch, "nat", |b| {
        b.attr_be32(1, kind)
            .attr_be32(2, u32::from(version))
            .attr_be32(3, reg::R0);
        if let Some(port) = port {
            b.attr_be32(5, port);
        }
    });
}

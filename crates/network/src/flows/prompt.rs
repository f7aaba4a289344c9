//! Makes the ends of a TCP connection send a packet, so that the table can answer it with a reset.
//!
//! A reset needs the exact sequence number, which connection tracking does not reveal. But an end
//! that receives a SYN on an open connection replies with an acknowledgement that has this number
//! (RFC 9293, section 3.10.7.4). NAT on the way lets such a SYN pass, whereas it would take another
//! segment with a wrong number for invalid.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::{AsRawFd, BorrowedFd, OwnedFd},
};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendto, setsockopt,
    socket, sockopt,
};

use crate::{
    model::Protocol,
    netlink::{Flow, Phase, Tuple, octets},
    sys,
    tables::closing::ENDED,
};

const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
const TCP: u8 = Protocol::Tcp as u8;
const TCP_HEADER: u8 = 20;
const HOP_LIMIT: u8 = 64;

/// A segment without data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Prompt {
    from: SocketAddr,
    to: SocketAddr,
    flags: u8,
}

impl Prompt {
    /// Returns a prompt for each end that may be waiting. An end that has received a FIN is not,
    /// and on some systems a reset would discard the data that it has not read yet.
    pub(super) fn for_ends_of(flow: &Flow) -> impl Iterator<Item = Self> + use<> {
        let sender_of = |sent: Tuple, flags| Self {
            from: sent.destination,
            to: sent.source,
            flags,
        };
        // NAT accepts only the flags that this direction had in the handshake.
        let client = sender_of(flow.original, SYN | ACK);
        let server = sender_of(flow.reply, SYN);
        let client = (flow.phase != Phase::ClosedByServer).then_some(client);
        let server = (flow.phase != Phase::ClosedByClient).then_some(server);
        client.into_iter().chain(server)
    }

    /// Returns the IP packet. The kernel fills in the checksum of an IPv4 header.
    fn packet(&self) -> Vec<u8> {
        let addrs = [octets(self.from.ip()), octets(self.to.ip())].concat();
        let mut segment = [0; TCP_HEADER as usize];
        segment[..2].copy_from_slice(&self.from.port().to_be_bytes());
        segment[2..4].copy_from_slice(&self.to.port().to_be_bytes());
        segment[12] = (TCP_HEADER / 4) << 4;
        segment[13] = self.flags;
        // The pseudo-headers of both IP versions have the same sum.
        let sum = checksum(&[&addrs[..], &[0, TCP, 0, TCP_HEADER], &segment].concat());
        segment[16..18].copy_from_slice(&sum.to_be_bytes());

        let header: &[u8] = match self.to.ip() {
            IpAddr::V4(_) => &[
                0x45,
                0,
                0,
                20 + TCP_HEADER,
                0,
                0,
                0,
                0,
                HOP_LIMIT,
                TCP,
                0,
                0,
            ],
            IpAddr::V6(_) => &[0x60, 0, 0, 0, 0, TCP_HEADER, TCP, HOP_LIMIT],
        };
        [header, &addrs, &segment].concat()
    }
}

/// Returns the Internet checksum (RFC 1071) of a short, even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes
        .as_chunks::<2>()
        .0
        .iter()
        .copied()
        .map(u16::from_be_bytes);
    !words.fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

/// Sends the prompts from a network's namespace.
pub(super) fn send(namespace: BorrowedFd<'_>, prompts: &[Prompt]) -> io::Result<()> {
    for (family, is_v6) in [(AddressFamily::Inet, false), (AddressFamily::Inet6, true)] {
        let own = prompts.iter().filter(|prompt| prompt.to.is_ipv6() == is_v6);
        let mut own = own.peekable();
        if own.peek().is_none() {
            continue;
        }

        let socket = sys::in_namespace(namespace, || open(family))??;
        for prompt in own {
            // A raw socket takes the port for a protocol number.
            let to = SockaddrStorage::from(SocketAddr::new(prompt.to.ip(), 0));
            // The end that has departed usually has no route. Other losses are repeated later.
            let _ = sendto(socket.as_raw_fd(), &prompt.packet(), &to, MsgFlags::empty());
        }
    }
    Ok(())
}

/// Opens a socket that sends whole IP packets. The mark exempts them from address translation.
fn open(family: AddressFamily) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(family, SockType::Raw, flags, SockProtocol::Raw)?;
    setsockopt(&socket, sockopt::Mark, &ENDED)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_that_has_received_a_fin_is_not_prompted() {
        let [client, vip, server] = [5, 2, 6].map(|n| SocketAddr::from(([10, 0, 1, n], 80)));
        let tuple = |source, destination| Tuple {
            source,
            destination,
        };
        let prompted = |phase| -> Vec<_> {
            let flow = Flow {
                original: tuple(client, vip),
                reply: tuple(server, client),
                phase,
                is_answered: true,
                mark: 0,
            };
            let prompts = Prompt::for_ends_of(&flow);
            prompts.map(|prompt| (prompt.from, prompt.to)).collect()
        };

        assert_eq!(prompted(Phase::Open), [(vip, client), (client, server)]);
        assert_eq!(prompted(Phase::ClosedByClient), [(vip, client)]);
        assert_eq!(prompted(Phase::ClosedByServer), [(client, server)]);
    }

    #[test]
    fn the_checksum_matches_the_example_of_rfc_1071() {
        let bytes = [0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7];
        assert_eq!(checksum(&bytes), !0xddf2);
    }
}

//! Lists the host's sockets that use a port (sock_diag(7), `linux/inet_diag.h`).

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use nix::sys::socket::SockProtocol;

use super::{
    KernelError, Socket,
    ip::{AF_INET, AF_INET6},
};
use crate::model::Protocol;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `TCP_CLOSE`: a UDP socket that is not connected.
const CLOSED: u32 = 1 << 7;
const LISTENING: u32 = 1 << 10;
/// `TCP_BOUND_INACTIVE`: bound but not listening. Kernels report these since 6.8.
const BOUND: u32 = 1 << 13;
const ANY: u32 = u32::MAX;

/// A socket with a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listener {
    pub(crate) addr: SocketAddr,
    /// The inode that identifies the socket in `/proc/PID/fd`.
    pub(crate) inode: u32,
}

impl Socket {
    /// Opens a sock_diag socket in the calling thread's namespace.
    pub(crate) fn diagnosis() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkSockDiag)
    }

    /// Returns the sockets that accept connections or datagrams, and those that only hold a port.
    pub(crate) fn listeners(&mut self, protocol: Protocol) -> Result<Vec<Listener>, KernelError> {
        self.with_port(protocol, LISTENING | BOUND | CLOSED)
    }

    pub(crate) fn tcp_servers(&mut self) -> Result<Vec<Listener>, KernelError> {
        self.with_port(Protocol::Tcp, LISTENING)
    }

    /// Returns all sockets, including those of clients.
    pub(crate) fn sockets(&mut self, protocol: Protocol) -> Result<Vec<Listener>, KernelError> {
        self.with_port(protocol, ANY)
    }

    fn with_port(&mut self, protocol: Protocol, states: u32) -> Result<Vec<Listener>, KernelError> {
        let mut found = Vec::new();
        for family in [AF_INET, AF_INET6] {
            // `struct inet_diag_req_v2`: an empty pattern of addresses and ports follows the states.
            let mut request = vec![family, protocol as u8, 0, 0];
            request.extend(states.to_ne_bytes());
            request.resize(56, 0);
            let answers = self.dump(
                &format!("sockets of {protocol}"),
                SOCK_DIAG_BY_FAMILY,
                &request,
            )?;
            found.extend(answers.iter().filter_map(|answer| parse(&answer.payload)));
        }
        Ok(found)
    }
}

/// `struct inet_diag_msg`
fn parse(bytes: &[u8]) -> Option<Listener> {
    let port = u16::from_be_bytes(bytes.get(4..6)?.try_into().ok()?);
    let addr: [u8; 16] = bytes.get(8..24)?.try_into().ok()?;
    let addr = match *bytes.first()? {
        AF_INET => IpAddr::from(Ipv4Addr::new(addr[0], addr[1], addr[2], addr[3])),
        _ => Ipv6Addr::from(addr).into(),
    };
    let inode = u32::from_ne_bytes(bytes.get(68..72)?.try_into().ok()?);
    Some(Listener {
        addr: (addr, port).into(),
        inode,
    })
}

//! A container's DNS sockets, and the nftables table that connects them to 127.0.0.11:53.
//!
//! The sockets have ephemeral ports, so that a program in the container can bind port 53 on all addresses. The table rewrites the
//! port of a query after the container's own firewall, and that of a response before it. So the firewall sees ordinary loopback
//! traffic on port 53, and the container needs no connection tracking.

use std::{
    io,
    net::{Ipv4Addr, TcpListener, UdpSocket},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    thread,
};

use nix::sys::stat::fstat;

use crate::{
    model::Protocol,
    netlink::{
        ALREADY_DELETED, Batch, KernelError, Net, Socket,
        nft::{Chain, Expr, Hook, PortField, Table, Transaction},
        route::{Route, TABLE_LOCAL},
    },
    sys,
};

/// The address of the embedded DNS server, as in Docker.
pub(super) const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const PORT: u16 = 53;
/// Chain priorities: before defragmentation and connection tracking, with destination NAT, and after all filters.
const FIRST: i32 = -500;
const DSTNAT: i32 = -100;
const LAST: i32 = i32::MAX - 1;

/// The inode number of a container's network namespace.
pub(super) type ClientKey = u64;

#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
    pub(super) namespace: OwnedFd,
    /// The netlink socket that owns the table. The table exists as long as this socket, and `nft flush ruleset` skips it. It is
    /// `None` only during the drop.
    owner: Option<OwnedFd>,
}

/// Identifies a namespace. The number is not reused while the namespace has sockets.
pub(super) fn key(namespace: BorrowedFd<'_>) -> Result<ClientKey, KernelError> {
    let found = fstat(namespace).map(|status| status.st_ino);
    found.map_err(|errno| KernelError::new("network namespace", &errno.into()))
}

impl Sockets {
    pub(super) fn open(namespace: BorrowedFd<'_>) -> Result<Self, KernelError> {
        let open = || {
            delete_gateway_route()?;
            let udp = UdpSocket::bind((NAME_SERVER, 0))?;
            let tcp = TcpListener::bind((NAME_SERVER, 0))?;
            udp.set_nonblocking(true)?;
            tcp.set_nonblocking(true)?;
            let ports = [
                (Protocol::Udp, udp.local_addr()?.port()),
                (Protocol::Tcp, tcp.local_addr()?.port()),
            ];
            let sockets = Self {
                udp,
                tcp,
                namespace: namespace.try_clone_to_owned()?,
                owner: None,
            };
            io::Result::Ok((sockets, ports, Socket::netfilter()?))
        };
        let opened = sys::in_namespace(namespace, open).and_then(|opened| opened);
        let (mut sockets, ports, mut netfilter) =
            opened.map_err(|error| KernelError::new("sockets at 127.0.0.11", &error))?;
        // Recent kernels do not rewrite packets in a namespace that belongs to a user namespace. Trying it first would be slow,
        // because a failed transaction sleeps for about 10 ms.
        let chains = if sys::belongs_to_initial_user_namespace(namespace) {
            rewriting(ports)
        } else {
            translating(ports)
        };
        // The table of the container's previous sockets may still exist. The newer chains run first.
        let table = Table {
            name: format!("shoal-dns-{}", ports[0].1),
            sets: Vec::new(),
            chains,
        };
        let mut transaction = Transaction::new(&table);
        transaction.create_owned_table();
        netfilter.apply(transaction.finish())?;
        sockets.owner = Some(netfilter.into_fd());
        Ok(sockets)
    }

    /// The inverse of [`Self::fds`].
    pub(super) fn from_fds(fds: Vec<OwnedFd>) -> Option<Self> {
        let [udp, tcp, namespace, owner] = <[OwnedFd; 4]>::try_from(fds).ok()?;
        Some(Self {
            udp: udp.into(),
            tcp: tcp.into(),
            namespace,
            owner: Some(owner),
        })
    }

    pub(super) fn fds(&self) -> Vec<BorrowedFd<'_>> {
        let mut fds = vec![self.udp.as_fd(), self.tcp.as_fd(), self.namespace.as_fd()];
        fds.extend(self.owner.as_ref().map(AsFd::as_fd));
        fds
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        // Closing the last copy deletes the table, which sleeps for about 10 ms. If no thread can start, this one sleeps.
        if let Some(owner) = self.owner.take() {
            let thread = thread::Builder::new().stack_size(sys::STACK);
            drop(thread.spawn(move || drop(owner)));
        }
    }
}

/// Makes 127.0.0.11 a local address in the calling thread's namespace. Up to release 0.2.0, it was routed to the gateway.
fn delete_gateway_route() -> io::Result<()> {
    let mut batch = Batch::default();
    // Interface 0 matches any interface.
    batch.delete_route(Route::new(Net::host(NAME_SERVER), 0).table(TABLE_LOCAL));
    let deleted = Socket::route()?.apply_ignoring(batch, ALREADY_DELETED);
    deleted.map_err(|error| error.errno().into())
}

/// Returns the rule that applies `action` to packets whose address and port in `field` are 127.0.0.11 and `port`.
fn rule(protocol: Protocol, field: PortField, port: u16, action: Expr) -> Vec<Expr> {
    let address = match field {
        PortField::Source => Expr::SourceIn(Net::host(NAME_SERVER)),
        PortField::Destination => Expr::DestinationIn(Net::host(NAME_SERVER)),
    };
    let (protocol, port) = (Expr::ProtocolIs(protocol as u8), Expr::PortIs(field, port));
    vec![Expr::IsV4, address, protocol, port, action]
}

fn rewriting(ports: [(Protocol, u16); 2]) -> Vec<Chain> {
    let rewrite = |protocol: Protocol, field, from, to| {
        let is_tcp = protocol == Protocol::Tcp;
        rule(protocol, field, from, Expr::SetPort { field, to, is_tcp })
    };
    let queries = ports.map(|(protocol, own)| rewrite(protocol, PortField::Destination, PORT, own));
    let responses = ports.map(|(protocol, own)| rewrite(protocol, PortField::Source, own, PORT));
    vec![
        Chain::filter("queries", Hook::Input, LAST, queries.into()),
        Chain::filter("responses", Hook::Output, FIRST, responses.into()),
    ]
}

/// Like [`rewriting`], with NAT. This enables connection tracking for all of the container's traffic.
fn translating(ports: [(Protocol, u16); 2]) -> Vec<Chain> {
    let queries = ports
        .map(|(protocol, own)| rule(protocol, PortField::Destination, PORT, Expr::DnatPort(own)));
    vec![Chain::nat("queries", Hook::Output, DSTNAT, queries.into())]
}

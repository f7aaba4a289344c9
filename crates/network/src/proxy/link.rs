//! The proxy's network namespace, and its veth pair to the host.
//!
//! The namespace is not pinned. It exists as long as the daemon or the process holds one of its sockets.

use std::{
    io,
    net::{Ipv6Addr, TcpListener, UdpSocket},
    os::fd::AsFd,
};

use nix::sys::socket::{Backlog, listen, setsockopt, sockopt::Ipv6RecvPacketInfo};

use super::{
    address::{PORT, ProxyAddresses},
    protocol::Sockets,
};
use crate::{
    config::NetworkConfig,
    endpoint::LOOPBACK,
    ipv6::LEAST_MTU,
    netlink::{
        Batch, KernelError, Net, Socket,
        link::Mac,
        route::{Route, RouteKind, TABLE_LOCAL},
    },
    sys,
};

/// The name of the pair's end in the proxy's namespace.
const INSIDE: &str = "uplink";
const HOST_MAC: Mac = [0x02, 0x53, 0x48, 0x50, 0, 1];
const PROXY_MAC: Mac = [0x02, 0x53, 0x48, 0x50, 0, 2];
/// Both ends use this next hop, with a permanent neighbour entry for the other end.
const NEXT_HOP: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0x64);

#[derive(Debug)]
pub(super) struct ProxyLink {
    /// The name of the host's end. It has the prefix of the uplinks, so their firewall rules apply to it.
    name: String,
    addresses: ProxyAddresses,
}

impl ProxyLink {
    pub(super) fn of(config: &NetworkConfig) -> Self {
        Self {
            name: format!("{}p", config.uplink_prefix()),
            addresses: ProxyAddresses::of(config),
        }
    }

    pub(super) fn exists(&self, host: &mut Socket) -> Result<bool, KernelError> {
        Ok(host.link(&self.name)?.is_some())
    }

    /// Returns whether the host routes the proxy's addresses. The kernel deletes that route when the link goes down.
    pub(super) fn is_routed(&self, host: &mut Socket) -> Result<bool, KernelError> {
        let net = self.addresses.net();
        Ok(host.routes()?.iter().any(|(route, _)| route.to == net))
    }

    pub(super) fn delete(&self, host: &mut Socket) -> Result<(), KernelError> {
        let link = host.link(&self.name)?;
        link.map_or(Ok(()), |link| host.delete_link(link.index))
    }

    /// Creates the namespace and the pair, configures the proxy's end, and returns the listening sockets.
    pub(super) fn create(&self, host: &mut Socket, mtu: u32) -> Result<Sockets, KernelError> {
        // The kernel may not have finished destroying the previous namespace.
        self.delete(host)?;
        let created = sys::in_new_namespace(|| {
            let namespace = sys::current_namespace()?;
            Ok((namespace, Socket::route()?, open_sockets()?))
        });
        let (namespace, mut inside, sockets) =
            created.map_err(|error| KernelError::new("network namespace", &error))?;
        let mut batch = Batch::default();
        let (near, far) = ((self.name.as_str(), HOST_MAC), (INSIDE, PROXY_MAC));
        batch.add_veth(near, far, namespace.as_fd(), mtu.max(LEAST_MTU));
        host.apply(batch)?;

        let index = inside.existing_link(INSIDE)?.index;
        let mut batch = Batch::default();
        batch.link_up(LOOPBACK, true);
        batch.no_generated_addresses(index);
        batch.link_up(index, true);
        batch.add_neighbour(index, NEXT_HOP, HOST_MAC);
        let everything = Net::everything(NEXT_HOP.into());
        batch.add_route(Route::new(everything, index).via(NEXT_HOP));
        batch.add_route(Route {
            kind: RouteKind::Local,
            table: TABLE_LOCAL,
            ..Route::new(self.addresses.net(), LOOPBACK)
        });
        inside.apply(batch)?;
        self.configure(host)?;
        inside.settle(index)?;
        Ok(sockets)
    }

    /// Configures the host's end. This is idempotent.
    pub(super) fn configure(&self, host: &mut Socket) -> Result<(), KernelError> {
        let index = host.existing_link(&self.name)?.index;
        let mut batch = Batch::default();
        batch.no_generated_addresses(index);
        batch.link_up(index, true);
        // Clients on ::1 are masqueraded to this address.
        batch.add_address(index, self.addresses.host(), 128);
        batch.add_neighbour(index, NEXT_HOP, PROXY_MAC);
        batch.add_route(Route::loopback6(index));
        batch.add_route(Route::new(self.addresses.net(), index).via(NEXT_HOP));
        host.apply(batch)?;
        host.settle(index)
    }
}

/// Opens the listening sockets in the calling thread's namespace.
fn open_sockets() -> io::Result<Sockets> {
    // UDP replies are sent from addresses that only a local route covers.
    sys::set_sysctl("ipv6/ip_nonlocal_bind", "1")?;
    let tcp = TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT))?;
    listen(&tcp, Backlog::MAXCONN)?;
    tcp.set_nonblocking(true)?;
    let udp = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, PORT))?;
    setsockopt(&udp, Ipv6RecvPacketInfo, &true)?;
    udp.set_nonblocking(true)?;
    Ok(Sockets {
        tcp: tcp.into(),
        udp: udp.into(),
    })
}

//! Support for several nodes on one host, each with its own address.
//!
//! The kernel allows one VXLAN interface per VNI and port in a namespace, and delivers packets for every host address to
//! it. So when another node uses an address of this host, this datapath moves its inter-node traffic from the host's
//! namespace to a private one. That namespace is connected to the host like any network, and the UDP port on the node's
//! address is published to it. The other node does the same. Nodes on other hosts see no difference.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::Arc,
};

use crate::{
    encrypted, loopback,
    model::{Driver, NetworkState, Protocol, Published, PublishedTarget},
    netlink::Socket,
    overlay::between_nodes,
};

/// The ID of the network that owns the private namespace. Service networks have longer IDs.
pub(crate) const ID: &str = "between-nodes";
/// An address that no node has (RFC 7600), and room for a gateway.
const NOWHERE: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// Returns the network to create for inter-node traffic, if `networks` need one on a host with these addresses.
pub(crate) fn network(
    networks: &BTreeMap<String, Arc<NetworkState>>,
    addresses: &BTreeSet<IpAddr>,
) -> Option<NetworkState> {
    let overlay = between_nodes(networks.values().map(AsRef::as_ref))?;
    // The port is published on a single address, which must be IPv4 here.
    let IpAddr::V4(local) = overlay.local else {
        return None;
    };
    // A node that left and rejoined may still be listed under its old ID, with this node's own address.
    let is_here = |peer: IpAddr| addresses.contains(&peer) || loopback::is_alias(peer);
    let is_beside = |peer: &&IpAddr| **peer != overlay.local && is_here(**peer);
    overlay.peers.iter().find(is_beside)?;
    let subnet =
        shoal_types::spec::Ipv4Net::containing(NOWHERE, 30).expect("30 bits are few enough");
    let gateway = subnet.nth(1).expect("it has four addresses");
    let is_any_sealed = networks.values().any(|state| state.is_encrypted());
    let sealed = is_any_sealed.then(|| encrypted::port(overlay.port));
    let published = |port| Published {
        protocol: Protocol::Udp,
        host_ip: Some(local.into()),
        port,
        // The namespace itself.
        to: PublishedTarget::Container {
            addr: gateway,
            port,
        },
    };
    Some(NetworkState {
        published: [overlay.port]
            .into_iter()
            .chain(sealed)
            .map(published)
            .collect(),
        ..NetworkState::new(ID, subnet, gateway, Driver::Overlay)
    })
}

/// Returns the alias that the host needs on the uplink of `state`.
pub(crate) fn host_alias(state: &NetworkState) -> Option<IpAddr> {
    let published = state.published.first().filter(|_| state.id == ID)?;
    published.host_ip.filter(|addr| loopback::is_alias(*addr))
}

/// The namespace that carries inter-node traffic when the host's namespace does not.
#[derive(Debug)]
pub(crate) struct Underlay {
    namespace: OwnedFd,
    pub(crate) route: Socket,
    /// The source address of that traffic. The host translates it to its own address.
    pub(crate) local: Ipv4Addr,
}

impl Underlay {
    pub(crate) fn open(namespace: BorrowedFd<'_>, local: Ipv4Addr) -> io::Result<Self> {
        Ok(Self {
            namespace: namespace.try_clone_to_owned()?,
            route: Socket::route_in(namespace)?,
            local,
        })
    }

    pub(crate) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }
}

//! The nftables tables that refuse a container's connections to the clouds' metadata services.
//!
//! One is in the container's namespace, and works on every kind of network. A program with `NET_RAW`
//! can write frames past it, so a routed network repeats the rules at the far end of the veth pair.
//!
//! The same addresses have other jobs. They are the name server and the time server on Google Cloud,
//! and the source of the load balancer's probes on Azure. So the rules match only the first packet of
//! an outgoing TCP connection, which also spares the namespace connection tracking.

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::BorrowedFd,
};

use crate::{
    inbound,
    model::Protocol,
    netlink::{
        Batch, KernelError, Net, Socket,
        nft::{Chain, Expr, Hook, PortField},
    },
    routed::{Network, veth},
    sys,
};

const FILTER: i32 = 0;
const DNS: u16 = 53;
const TABLE: &str = "shoal-metadata";
/// The interface group of the blocked containers, in a network's namespace.
const BLOCKED: u32 = 1;

/// Creates the table, unless it exists.
pub(crate) fn block(namespace: BorrowedFd<'_>, addresses: &[IpAddr]) -> Result<(), KernelError> {
    if addresses.is_empty() {
        return Ok(());
    }

    let opened = sys::in_namespace(namespace, Socket::netfilter).and_then(|opened| opened);
    let mut socket = opened.map_err(|error| KernelError::new("netfilter socket", &error))?;
    let chain = Chain::filter("output", Hook::Output, FILTER, rules(addresses, &[]));
    inbound::create(&mut socket, TABLE, vec![chain])
}

/// Refuses the same connections where the container with the address `addr` enters `network`.
pub(crate) fn block_in(
    network: &mut Network,
    addr: Ipv4Addr,
    addresses: &[IpAddr],
) -> Result<(), KernelError> {
    if addresses.is_empty() {
        return Ok(());
    }

    let rules = rules(addresses, &[Expr::FromGroup(BLOCKED)]);
    let chain = Chain::filter("forward", Hook::Forward, FILTER, rules);
    inbound::create(network.netfilter(), TABLE, vec![chain])?;

    let link = network.route.existing_link(&veth::interface_name(addr))?;
    let mut batch = Batch::default();
    batch.set_group(link.index, BLOCKED);
    network.route.apply(batch)
}

fn rules(addresses: &[IpAddr], sender: &[Expr]) -> Vec<Vec<Expr>> {
    let tcp = Expr::ProtocolIs(Protocol::Tcp as u8);
    // Almost all packets end at the first rule.
    let mut rules = vec![
        vec![tcp.clone(), Expr::HasAck, Expr::Accept],
        vec![
            tcp.clone(),
            Expr::PortIs(PortField::Destination, DNS),
            Expr::Accept,
        ],
    ];
    rules.extend(addresses.iter().map(|&address| {
        let version = if address.is_ipv4() {
            Expr::IsV4
        } else {
            Expr::IsV6
        };
        let to_service = Expr::DestinationIn(Net::host(address));
        [sender, &[tcp.clone(), version, to_service, Expr::RejectTcp]].concat()
    }));
    rules
}

//! The nftables table in a container's namespace that refuses its connections to the clouds'
//! metadata services.
//!
//! The same addresses have other jobs. They are the name server and the time server on Google Cloud,
//! and the source of the load balancer's probes on Azure. So the rules match only the first packet of
//! an outgoing TCP connection, which also spares the namespace connection tracking.

use std::{net::IpAddr, os::fd::BorrowedFd};

use crate::{
    inbound,
    model::Protocol,
    netlink::{
        KernelError, Net, Socket,
        nft::{Chain, Expr, Hook, PortField},
    },
    sys,
};

const FILTER: i32 = 0;
const DNS: u16 = 53;

/// Creates the table, unless it exists.
pub(crate) fn block(namespace: BorrowedFd<'_>, addresses: &[IpAddr]) -> Result<(), KernelError> {
    if addresses.is_empty() {
        return Ok(());
    }

    let opened = sys::in_namespace(namespace, Socket::netfilter).and_then(|opened| opened);
    let mut socket = opened.map_err(|error| KernelError::new("netfilter socket", &error))?;
    let chain = Chain::filter("output", Hook::Output, FILTER, rules(addresses));
    inbound::create(&mut socket, "shoal-metadata", vec![chain])
}

fn rules(addresses: &[IpAddr]) -> Vec<Vec<Expr>> {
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
        vec![tcp.clone(), version, to_service, Expr::RejectTcp]
    }));
    rules
}

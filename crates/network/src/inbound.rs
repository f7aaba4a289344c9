//! The nftables tables in a container's namespace that handle its traffic from the ingress network.
//!
//! Published ports lead to the container's ingress address, but its hostname resolves to its
//! address in another network. A connection that finds no listener on the ingress address is
//! therefore translated to the other address. The replies need the default route through the
//! ingress network, so that endpoint has no default route of its own (see [`crate::endpoint`]).

use std::os::fd::BorrowedFd;

use tracing::warn;

use crate::{
    endpoint::Attachment,
    model::Protocol,
    netlink::{
        KernelError, Net, Socket,
        nft::{self, Chain, Expr, Hook, Table, Transaction},
    },
    sys,
};

const RAW: i32 = -300;
/// After the container's own NAT rules, which take precedence.
const DSTNAT: i32 = -90;
const SRCNAT: i32 = 110;

/// Creates the tables that the endpoints' options ask for, unless they exist.
pub(crate) fn apply(
    namespace: BorrowedFd<'_>,
    attachments: &[Attachment<'_>],
) -> Result<(), KernelError> {
    let Some(ingress) = attachments.iter().find(|a| a.state().is_ingress()) else {
        return Ok(());
    };
    let fallback = attachments
        .iter()
        .find(|a| a.endpoint.options.is_ingress_fallback);
    let (state, endpoint) = (ingress.state(), ingress.endpoint);
    // The NUL makes the prefix match the whole name.
    let interface = format!("eth{}\0", endpoint.number);
    let arriving =
        |rest: &[Expr]| [&[Expr::IsV4, Expr::FromPrefix(interface.clone())], rest].concat();

    let mut chains = Vec::new();
    if endpoint.options.drops_neighbours {
        let rules = vec![
            // The gateway sends ICMP errors.
            arriving(&[Expr::SourceIn(Net::host(state.gateway)), Expr::Accept]),
            arriving(&[Expr::SourceIn(state.subnet.into()), Expr::Drop]),
        ];
        chains.push(Chain::filter("neighbours", Hook::Prerouting, RAW, rules));
    }
    if let Some(fallback) = fallback {
        let rule = vec![
            Expr::IsV4,
            Expr::ToPrefix(interface.clone()),
            Expr::SourceIn(Net::host(fallback.endpoint.addr)),
            Expr::Snat(endpoint.addr.into()),
        ];
        chains.push(Chain::nat(
            "outgoing",
            Hook::Postrouting,
            SRCNAT,
            vec![rule],
        ));
    }
    if chains.is_empty() {
        return Ok(());
    }

    let opened = sys::in_namespace(namespace, Socket::netfilter).and_then(|opened| opened);
    let mut socket = opened.map_err(|error| KernelError::new("netfilter socket", &error))?;
    create(&mut socket, "shoal-ingress", chains)?;

    if let Some(fallback) = fallback {
        // Not for UDP: a flow that began before the server did would stay translated.
        let tcp = Expr::ProtocolIs(Protocol::Tcp as u8);
        let to_container = Expr::DestinationIn(Net::host(endpoint.addr));
        let rules = vec![
            arriving(&[tcp.clone(), Expr::HasSocket, Expr::Accept]),
            arriving(&[tcp, to_container, Expr::DnatTo(fallback.endpoint.addr)]),
        ];
        let chain = Chain::nat("incoming", Hook::Prerouting, DSTNAT, rules);
        // Most servers listen on all addresses, so a kernel without `nft_socket` can still run them.
        if let Err(error) = create(&mut socket, "shoal-hostname", vec![chain]) {
            warn!(%error, "failed to forward published ports to the address of the container's hostname; load the module nft_socket");
        }
    }
    Ok(())
}

/// Creates a table in a container's namespace, unless it exists.
pub(crate) fn create(
    socket: &mut Socket,
    name: &str,
    chains: Vec<Chain>,
) -> Result<(), KernelError> {
    if nft::dump(socket, name)?.is_some() {
        return Ok(());
    }

    let table = Table {
        name: name.to_owned(),
        sets: Vec::new(),
        chains,
    };
    let mut transaction = Transaction::new(&table);
    transaction.create_table();
    socket.apply(transaction.finish())
}

//! A port that only the processes of one network namespace can reach.

use std::{
    io,
    net::{Ipv4Addr, TcpListener},
    os::fd::BorrowedFd,
};

use crate::{
    endpoint::LOOPBACK,
    netlink::{Batch, Socket},
    sys,
};

/// Listens on 127.0.0.1 in `namespace`, which need not be attached to any network.
pub fn listen_inside(namespace: BorrowedFd<'_>, port: u16) -> io::Result<TcpListener> {
    let mut batch = Batch::default();
    batch.link_up(LOOPBACK, true);
    Socket::route_in(namespace)?
        .apply(batch)
        .map_err(io::Error::other)?;

    let listener =
        sys::in_namespace(namespace, || TcpListener::bind((Ipv4Addr::LOCALHOST, port)))??;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

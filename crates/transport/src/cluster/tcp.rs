//! TCP connections that detect a dead peer.

use std::{io, net::SocketAddr, os::fd::AsFd, time::Duration};

use nix::{
    setsockopt_impl,
    sys::socket::{
        setsockopt,
        sockopt::{self, SetBool},
    },
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, lookup_host},
    time,
};

use super::error::ConnectError;

/// The connect timeout per address. A private network answers in milliseconds, and a dead manager
/// must not delay the attempt on the next one.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);
/// A connection is closed if data or keepalives stay unacknowledged for this long.
const DEAD_AFTER_MS: u32 = 10_000;
/// The same timeout for a session. After an outage, a new connection recovers sooner than an old
/// one, whose next retransmission may be as far off as the outage was long.
const SESSION_DEAD_AFTER_MS: u32 = 2_000;
/// The idle time before the first keepalive probe, and the interval between probes.
const PROBE_SECONDS: u32 = 3;
/// The listen backlog, large enough for all agents of a large cluster after a manager's restart.
/// The kernel caps it at `net.core.somaxconn`.
const BACKLOG: u32 = 4096;
/// The largest segment in both directions. It fits a path of 1420 bytes, so a narrow link that
/// reports no ICMP errors, as at many homes, stalls neither a handshake nor an image transfer.
const MAX_SEGMENT: u32 = 1360;

/// Retransmits six times at a constant interval before exponential backoff starts. These
/// connections send little data, so no later segment reveals a loss to the sender.
#[derive(Debug, Clone, Copy)]
struct SteadyRetries;
setsockopt_impl!(
    SteadyRetries,
    libc::IPPROTO_TCP,
    libc::TCP_THIN_LINEAR_TIMEOUTS,
    bool,
    SetBool
);

/// Sets the shorter timeout for a connection that carries a session.
pub(super) fn for_session(stream: &TcpStream) -> io::Result<()> {
    setsockopt(stream, sockopt::TcpUserTimeout, &SESSION_DEAD_AFTER_MS)?;
    Ok(())
}

/// Connects to the first address of `addr` that accepts the connection.
pub(super) async fn connect(addr: &str) -> Result<TcpStream, ConnectError> {
    let unreachable = |source| ConnectError::Unreachable {
        addr: addr.to_owned(),
        source,
    };
    let timeout = |doing| ConnectError::Timeout {
        addr: addr.to_owned(),
        doing,
        limit: CONNECT_LIMIT,
    };
    let Ok(found) = time::timeout(CONNECT_LIMIT, lookup_host(addr)).await else {
        return Err(timeout("resolving its name"));
    };
    let mut last = unreachable(io::Error::new(
        io::ErrorKind::NotFound,
        "the name has no address",
    ));
    for target in found.map_err(unreachable)? {
        match time::timeout(CONNECT_LIMIT, connect_to(target)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last = unreachable(error),
            Err(_elapsed) => last = timeout("connecting"),
        }
    }
    Err(last)
}

async fn connect_to(target: SocketAddr) -> io::Result<TcpStream> {
    let socket = socket_for(target)?;
    socket.set_nodelay(true)?;
    watch_peer(&socket)?;
    if !target.ip().is_loopback() {
        setsockopt(&socket, sockopt::TcpMaxSeg, &MAX_SEGMENT)?;
    }
    socket.connect(target).await
}

/// Listens on `addr`, even if connections of a previous listener still linger there.
pub(super) fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket_for(addr)?;
    socket.set_reuseaddr(true)?;
    socket.bind(addr)?;
    socket.listen(BACKLOG)
}

/// Configures an accepted connection.
pub(super) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    watch_peer(stream)
}

fn socket_for(addr: SocketAddr) -> io::Result<TcpSocket> {
    if addr.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }
}

/// tcp(7): with `TCP_USER_TIMEOUT` the count of keepalive probes does not matter.
fn watch_peer(socket: &impl AsFd) -> io::Result<()> {
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &PROBE_SECONDS)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &PROBE_SECONDS)?;
    setsockopt(socket, sockopt::TcpUserTimeout, &DEAD_AFTER_MS)?;
    setsockopt(socket, SteadyRetries, &true)?;
    Ok(())
}

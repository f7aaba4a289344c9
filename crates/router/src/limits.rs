//! Limits and timeouts. `docs/limits.md` lists them for users.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// The largest request or response head in bytes.
pub(crate) const HEAD_SIZE: usize = 64 * 1024;
/// The most concurrent streams on one HTTP/2 connection.
pub(crate) const STREAMS: u32 = 100;
/// The largest request body that is kept for a retry.
pub(crate) const REPLAY_SIZE: usize = 64 * 1024;
/// The most attempts to forward one request.
pub(crate) const ATTEMPTS: u8 = 3;
/// The default for [`Route::timeout`](crate::table::Route::timeout).
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the rest of a refused request is discarded. Closing at once would reset the connection
/// or stream, and the client could lose the response.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
/// The timeout for connecting to a backend. It allows for one lost SYN.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the IPv4 address or IPv6 /64 that counts as one client. One host can use a whole /64.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        IpAddr::V4(_) => address,
    }
}

/// The limits that apply to all routes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The most client connections. Further HTTP/2 streams and large buffers count as
    /// connections too, so that each needs at most 128 KiB.
    pub connections: usize,
    /// The timeout for the TLS handshake and for a request head.
    pub head: Duration,
    /// How long a connection without requests stays open.
    pub idle: Duration,
    /// Replaces `idle` after a shutdown.
    pub shutdown_idle: Duration,
    /// How long a client may pause while it sends or receives a body.
    pub stall: Duration,
    /// How long a request waits for a backend.
    pub hold: Duration,
    /// The most requests that wait for a backend of one route.
    pub held: usize,
    /// How often the router looks for backends that have stopped answering.
    pub silence: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 10_000,
            head: Duration::from_secs(10),
            idle: Duration::from_secs(75),
            shutdown_idle: Duration::from_secs(5),
            stall: Duration::from_mins(1),
            hold: Duration::from_secs(30),
            held: 1000,
            silence: Duration::from_secs(1),
        }
    }
}

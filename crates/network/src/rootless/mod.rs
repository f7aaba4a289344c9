//! Connects the network namespace of a rootless daemon to the real host.
//!
//! ```text
//!   host's namespace                        daemon's namespace
//!   published port ──► shoal-forward ─────► container, or a network's uplink
//!   127.0.0.53:53  ◄── shoal-forward ◄───── DNS queries
//!   other hosts    ◄── pasta ◄───────────── outbound traffic
//! ```
//!
//! The rest of this crate takes the daemon's namespace for the host's. A thread cannot return from
//! there, so one thread stays behind, binds the host's sockets and starts the [`forwarder`].

mod forwarder;
mod link;
mod pasta;
mod relays;

use std::{
    io,
    net::{IpAddr, UdpSocket},
    os::fd::OwnedFd,
    sync::{OnceLock, mpsc},
    thread,
};

use nix::sched::{CloneFlags, setns, unshare};

pub(crate) use self::link::{faults, publish};
pub use self::{
    forwarder::{FORWARDER, forwarder_main},
    link::{start_forwarder, stop_forwarder},
};
use crate::{
    endpoint::LOOPBACK,
    model::Protocol,
    netlink::{Batch, Socket},
    reserved::{HostPort, bind_port},
    sys,
};

/// The queue of the thread that is in the host's network namespace.
static HOST: OnceLock<mpsc::Sender<Box<dyn FnOnce() + Send>>> = OnceLock::new();

/// Returns whether this process has left the host's network namespace with [`enter`].
pub fn is_active() -> bool {
    HOST.get().is_some()
}

/// Moves the calling thread, and the threads that it starts later, into `namespace` or a new one.
pub fn enter(namespace: Option<OwnedFd>) -> io::Result<()> {
    let (jobs, queue) = mpsc::channel::<Box<dyn FnOnce() + Send>>();
    let host = thread::Builder::new().name("shoal-host".to_owned());
    host.spawn(move || queue.into_iter().for_each(|job| job()))?;
    HOST.get_or_init(|| jobs);

    if let Some(namespace) = namespace {
        return Ok(setns(namespace, CloneFlags::CLONE_NEWNET)?);
    }
    unshare(CloneFlags::CLONE_NEWNET)?;
    let mut batch = Batch::default();
    batch.link_up(LOOPBACK, true);
    Socket::route()?.apply(batch).map_err(io::Error::other)?;

    // Ports are reserved on the host's addresses, which this namespace does not have. It exists
    // only to route the containers' traffic, so it forwards from the start.
    for name in [
        "ipv4/ip_nonlocal_bind",
        "ipv6/ip_nonlocal_bind",
        "ipv4/ip_forward",
        "ipv6/conf/all/forwarding",
    ] {
        match sys::set_sysctl(name, "1") {
            // The kernel may lack IPv6.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Runs `work`, which must be brief, in the host's network namespace.
pub fn on_host<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let Some(host) = HOST.get() else {
        return work();
    };

    let (sender, result) = mpsc::channel();
    // If the thread has ended, `recv` reports it.
    let _ = host.send(Box::new(move || drop(sender.send(work()))));
    result.recv().map_err(io::Error::other)?
}

/// Returns the address at which the containers of a rootless daemon reach the host.
pub fn host_address() -> Option<IpAddr> {
    HOST.get()?;
    let source = on_host(|| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        // This sends nothing. An address for documentation (RFC 5737) selects the default route.
        socket.connect("203.0.113.1:9")?;
        socket.local_addr()
    });
    Some(source.ok()?.ip())
}

/// Checks that the forwarder can bind a port on the host. Returns the port, or a free one for 0.
pub(crate) fn check_port(addr: Option<IpAddr>, port: HostPort) -> io::Result<u16> {
    if !is_active() {
        return Ok(port.1);
    }

    match on_host(move || Ok(bind_port(addr, port)?.1)) {
        // The reservations in the daemon's namespace detect conflicts between its own ports.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && link::holds(addr, port) => {
            Ok(port.1)
        }
        result => result.map_err(|error| explain(port, error)),
    }
}

/// Adds the cause and the fix to an error from binding a port of the host.
pub(crate) fn explain((protocol, port): HostPort, error: io::Error) -> io::Error {
    let message = match error.kind() {
        _ if !is_active() => return error,
        _ if protocol == Protocol::Sctp => "a rootless daemon cannot publish SCTP ports".to_owned(),
        io::ErrorKind::PermissionDenied => format!(
            "the host reserves this port for root. To allow it, run \"sudo sysctl net.ipv4.ip_unprivileged_port_start={port}\""
        ),
        _ => return error,
    };
    io::Error::new(error.kind(), message)
}

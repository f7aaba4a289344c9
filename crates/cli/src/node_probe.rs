//! `shoal node-probe`: reports a server's addresses and tests its paths to other servers, for `shoal node add`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use shoal_commands::probe::{Path, Port, Request, Response};

/// A path that has carried nothing for this long is closed.
const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);
/// The time to keep sending after every peer is known to be listening.
const LINGER: Duration = Duration::from_millis(250);

/// As in [`Response::senders`].
type Senders = BTreeMap<usize, IpAddr>;

pub(crate) fn run() -> Result<()> {
    let input = io::read_to_string(io::stdin()).context("failed to read the request")?;
    let request: Request = serde_json::from_str(&input).context("invalid request")?;
    let ports_in_use = request.ports.iter().copied();
    let ports_in_use = ports_in_use.filter(|port| is_in_use(*port)).collect();
    let (open_paths, senders) = match request.local {
        Some(local) => test(&request, local).context("failed to test the ports")?,
        None => (Vec::new(), Senders::new()),
    };

    let manager = request.manager.as_ref();
    let source = shoal_daemon::source_address(manager.map(|(addr, _)| addr.as_str()));
    let reach = manager.and_then(|(addr, token)| shoal_daemon::check_nat(addr, token, source?));

    let response = Response {
        addresses: shoal_daemon::host_addresses(),
        ports_in_use,
        open_paths,
        senders,
        source,
        reach,
        has_wireguard: shoal_engine::datapath::host_has_wireguard(),
        backups: request
            .repository
            .as_ref()
            .map_or(Ok(Vec::new()), shoal_daemon::list_backups),
    };
    serde_json::to_writer(io::stdout(), &response).context("failed to write the response")
}

fn is_in_use(port: Port) -> bool {
    let address = (Ipv4Addr::UNSPECIFIED, port.number);
    let error = if port.is_tcp {
        TcpListener::bind(address).err()
    } else {
        UdpSocket::bind(address).err()
    };
    error.is_some_and(|error| error.kind() == ErrorKind::AddrInUse)
}

fn test(request: &Request, local: IpAddr) -> io::Result<(Vec<usize>, Senders)> {
    let deadline = Instant::now() + TIMEOUT;
    thread::scope(|scope| {
        let paths = request.paths.iter().enumerate();
        let connections: Vec<_> = paths
            .filter(|(_, path)| path.port.is_tcp && path.from == local)
            .map(|(index, path)| scope.spawn(move || connects(path, deadline).then_some(index)))
            .collect();
        let senders = exchange(request, local, deadline)?;
        let mut open: Vec<usize> = senders.keys().copied().collect();
        for connection in connections {
            open.extend(connection.join().ok().flatten());
        }
        Ok((open, senders))
    })
}

fn connects(path: &Path, deadline: Instant) -> bool {
    while Instant::now() < deadline {
        if TcpStream::connect_timeout(&path.destination(), Duration::from_secs(1)).is_ok() {
            return true;
        }
        thread::sleep(RETRY);
    }
    false
}

/// Sends and receives datagrams, and accepts connections, until all peers were heard. Returns the open inbound UDP paths.
fn exchange(request: &Request, local: IpAddr, mut deadline: Instant) -> io::Result<Senders> {
    let (family, any): (_, IpAddr) = match local {
        IpAddr::V4(_) => (AddressFamily::Inet, Ipv4Addr::UNSPECIFIED.into()),
        IpAddr::V6(_) => (AddressFamily::Inet6, Ipv6Addr::UNSPECIFIED.into()),
    };
    // A raw socket gets a copy of each datagram that passes the firewall, even if the kernel's VXLAN socket has the port.
    let flags = SockFlag::SOCK_CLOEXEC;
    let receiver = UdpSocket::from(socket(family, SockType::Raw, flags, SockProtocol::Udp)?);
    receiver.set_read_timeout(Some(RETRY))?;
    // Behind NAT, a node's address is not local.
    let sender = UdpSocket::bind((local, 0)).or_else(|_| UdpSocket::bind((any, 0)))?;

    let inbound = |is_tcp: bool| {
        let paths = request.paths.iter().enumerate();
        paths.filter(move |(_, path)| path.to == local && path.port.is_tcp == is_tcp)
    };
    // If the port is in use, the manager accepts the connections.
    let first = inbound(true).next();
    let listener = first.and_then(|(_, path)| TcpListener::bind((any, path.port.number)).ok());
    let mut callers = BTreeSet::new();
    if let Some(listener) = &listener {
        listener.set_nonblocking(true)?;
        callers.extend(inbound(true).map(|(_, path)| path.from));
    }
    let mut missing: Vec<usize> = inbound(false).map(|(index, _)| index).collect();
    // A server behind NAT does not hear its public peers, so it cannot know when they listen.
    let hears_all = request
        .paths
        .iter()
        .filter(|path| !path.port.is_tcp && path.from == local)
        .all(|sent| inbound(false).any(|(_, path)| path.from == sent.to));

    let payload = |index: usize| format!("shoal {:016x} {index:08}", request.nonce);
    let (mut open, mut buffer, mut next_round) = (Senders::new(), [0; 256], Instant::now());
    while Instant::now() < deadline {
        if Instant::now() >= next_round {
            next_round = Instant::now() + RETRY;
            for (index, path) in request.paths.iter().enumerate() {
                if !path.port.is_tcp && path.from == local {
                    // A local firewall makes this fail, and the receiver then reports the path as closed.
                    let _ = sender.send_to(payload(index).as_bytes(), path.destination());
                }
            }
            while let Some(Ok((_, caller))) = listener.as_ref().map(TcpListener::accept) {
                callers.remove(&caller.ip());
            }
        }
        if let Ok((length, from)) = receiver.recv_from(&mut buffer) {
            let matches = |index: &usize| buffer[..length].ends_with(payload(*index).as_bytes());
            if let Some(at) = missing.iter().position(matches) {
                open.insert(missing.swap_remove(at), from.ip());
            }
        }
        if hears_all && missing.is_empty() && callers.is_empty() {
            deadline = deadline.min(Instant::now() + LINGER);
        }
    }
    Ok(open)
}

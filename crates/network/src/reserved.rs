//! Reserves published host ports, and detects ports that other programs already use.
//!
//! The kernel redirects connections to a published port before any socket sees them, so a program listening there would
//! stop receiving them. A port with a listener on all addresses is therefore not published until that listener closes. A
//! listener on a single address, such as a local DNS server, keeps only that address. The datapath binds a socket to each
//! published port, so that other programs get "address in use".

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsRawFd, OwnedFd},
};

use nix::{
    errno::Errno,
    sys::socket::{
        AddressFamily, SockFlag, SockType, SockaddrIn, SockaddrIn6, SockaddrLike, SockaddrStorage,
        bind, getsockname, setsockopt, socket,
        sockopt::{Ipv6V6Only, ReuseAddr},
    },
};

use crate::{
    model::Protocol,
    netlink::{KernelError, Listener, Socket},
    rootless,
};

/// The maximum number of ports to reserve, because each needs a file descriptor. Further ports are still published.
const MOST_HELD: usize = 256;

/// A port of the host.
pub type HostPort = (Protocol, u16);

/// A port on one address of the host, or on all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostBinding {
    pub port: HostPort,
    /// As in [`Published::host_ip`](crate::Published::host_ip).
    pub addr: Option<IpAddr>,
}

impl From<HostPort> for HostBinding {
    fn from(port: HostPort) -> Self {
        Self { port, addr: None }
    }
}

/// The program that uses a host port.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PortUser {
    /// The address that it listens on, if known.
    pub addr: Option<SocketAddr>,
    /// Its name and PID. These are unknown for programs in other PID namespaces.
    pub program: Option<(String, u32)>,
    /// If the program is the daemon, the owner of the port, such as `container web`.
    pub held_for: Option<String>,
    /// If no program uses the port, the reason why a rootless daemon cannot bind it.
    pub denial: Option<String>,
}

impl PortUser {
    fn denied(error: &io::Error) -> Self {
        Self {
            denial: Some(error.to_string()),
            ..Self::default()
        }
    }
}

impl fmt::Display for PortUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(owner) = &self.held_for {
            return f.write_str(owner);
        }
        match &self.program {
            Some((name, pid)) => write!(f, "{name} (process {pid})")?,
            None => f.write_str("another program")?,
        }
        self.addr
            .iter()
            .try_for_each(|addr| write!(f, " at {addr}"))
    }
}

/// The ports that this datapath publishes.
#[derive(Debug, Default)]
pub(crate) struct Reserved {
    /// The socket that reserves each port. It is `None` if binding failed, for example because a client connection uses
    /// the port.
    held: BTreeMap<HostPort, Option<OwnedFd>>,
    /// The sockets that reserve the ports that are published on one address.
    held_at: BTreeMap<HostBinding, OwnedFd>,
    /// The host addresses at which other programs keep a port that is published on all other addresses.
    left: BTreeSet<(Protocol, Ipv4Addr, u16)>,
    /// A cache of programs by socket inode, because a lookup scans all processes.
    programs: BTreeMap<u32, Option<(String, u32)>>,
}

impl Reserved {
    /// Reserves `wanted` and releases all other ports. Returns the ports that another program uses.
    pub(crate) fn reserve(
        &mut self,
        wanted: &BTreeSet<HostBinding>,
    ) -> BTreeMap<HostPort, PortUser> {
        let is_single =
            |binding: &&HostBinding| binding.addr.is_some_and(|addr| !addr.is_unspecified());
        let (single, rest): (Vec<&HostBinding>, Vec<_>) = wanted.iter().partition(is_single);
        let everywhere: BTreeSet<HostPort> = rest.iter().map(|binding| binding.port).collect();

        // A port may move between the two kinds, so its old socket is closed first.
        self.held_at
            .retain(|binding, _| wanted.contains(binding) && !everywhere.contains(&binding.port));
        let mut taken = self.reserve_everywhere(&everywhere);

        let mut busy = BTreeSet::new();
        for binding in single {
            if self.held_at.contains_key(binding) || everywhere.contains(&binding.port) {
                continue;
            }
            match hold_port_at(binding.addr, binding.port) {
                Ok((socket, _)) if self.held_at.len() < MOST_HELD => {
                    drop(self.held_at.insert(*binding, socket));
                }
                Err(error) if is_taken(&error) => busy.extend([binding.port]),
                Err(error) if rootless::is_active() => {
                    taken.insert(binding.port, PortUser::denied(&error));
                }
                // Usually the address belongs to another node.
                _ => {}
            }
        }

        let mut users = self.users(&busy);
        taken.extend(
            busy.iter()
                .map(|port| (*port, users.remove(port).unwrap_or_default())),
        );
        taken
    }

    fn reserve_everywhere(&mut self, wanted: &BTreeSet<HostPort>) -> BTreeMap<HostPort, PortUser> {
        self.held.retain(|port, _| wanted.contains(port));
        let mut count = self.held.values().flatten().count();
        for (port, held) in &mut self.held {
            if held.is_none() && count < MOST_HELD {
                *held = hold_port(*port).ok().map(|(socket, _)| socket);
                count += usize::from(held.is_some());
            }
        }
        let is_open = |port: &&HostPort| self.held.get(port).is_none_or(Option::is_none);
        let open = wanted.iter().filter(is_open).copied().collect();
        let (everywhere, single): (Vec<_>, Vec<_>) = listeners(&open)
            .into_iter()
            .partition(|(_, listener)| listener.addr.ip().is_unspecified());
        let address = |((protocol, port), listener): (HostPort, Listener)| match listener.addr.ip()
        {
            IpAddr::V4(ip) => Some((protocol, ip, port)),
            IpAddr::V6(_) => None,
        };
        self.left = single.into_iter().filter_map(address).collect();

        let is_missing = |port: &HostPort| !self.held.contains_key(port);
        let missing: Vec<HostPort> = wanted.iter().copied().filter(is_missing).collect();
        let mut taken = self.users_of(everywhere);
        taken.retain(|port, _| missing.contains(port));
        let mut seen = None;
        for port in missing {
            if taken.contains_key(&port) {
                continue;
            }
            let held = match hold_port(port) {
                _ if count >= MOST_HELD => None,
                Ok((socket, _)) => Some(socket),
                // Older kernels do not list sockets that are bound but not listening, such as those of another daemon.
                Err(error)
                    if is_taken(&error) && !seen.get_or_insert_with(all_ports).contains(&port) =>
                {
                    taken.insert(port, PortUser::default());
                    continue;
                }
                // Without the host's socket, a rootless daemon receives no connection.
                Err(error) if rootless::is_active() => {
                    taken.insert(port, PortUser::denied(&error));
                    continue;
                }
                Err(_) => None,
            };
            count += usize::from(held.is_some());
            self.held.insert(port, held);
        }
        taken
    }

    /// Returns the addresses at which other programs keep a port that is otherwise published.
    pub(crate) fn left(&self) -> &BTreeSet<(Protocol, Ipv4Addr, u16)> {
        &self.left
    }

    /// Returns the programs that use any of `ports`, as far as the kernel reports them.
    pub(crate) fn users(&mut self, ports: &BTreeSet<HostPort>) -> BTreeMap<HostPort, PortUser> {
        self.users_of(listeners(ports))
    }

    fn users_of(&mut self, listeners: Vec<(HostPort, Listener)>) -> BTreeMap<HostPort, PortUser> {
        let mut first = BTreeMap::new();
        for (port, listener) in listeners {
            first.entry(port).or_insert(listener);
        }
        let inodes: BTreeSet<u32> = first.values().map(|listener| listener.inode).collect();
        if !inodes.iter().all(|inode| self.programs.contains_key(inode)) {
            let mut found = programs(&inodes);
            let program = |inode: &u32| (*inode, found.remove(inode));
            self.programs = inodes.iter().map(program).collect();
        }
        let user = |(port, Listener { addr, inode }): (HostPort, Listener)| {
            let is_published = self.held.get(&port).is_some_and(Option::is_some);
            let user = PortUser {
                addr: Some(addr),
                program: self.programs.get(&inode).cloned().flatten(),
                held_for: is_published.then(|| "a service (see service ls)".to_owned()),
                denial: None,
            };
            (port, user)
        };
        first.into_iter().map(user).collect()
    }
}

/// Returns the sockets that listen on any of `ports`.
fn listeners(ports: &BTreeSet<HostPort>) -> Vec<(HostPort, Listener)> {
    let mut found = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        if ports.iter().any(|(of, _)| *of == protocol) {
            let all = sockets(|socket| socket.listeners(protocol)).into_iter();
            let named = all.map(|listener| ((protocol, listener.addr.port()), listener));
            found.extend(named.filter(|(port, _)| ports.contains(port)));
        }
    }
    found
}

/// Reserves a host port on all addresses by binding a socket that receives nothing. Port 0 picks a free port from
/// `net.ipv4.ip_local_port_range` (ip(7)). The port stays reserved until the socket is closed.
pub fn hold_port(port: HostPort) -> io::Result<(OwnedFd, u16)> {
    hold_port_at(None, port)
}

/// Like [`hold_port`], but on one address, so that other programs can use the port on the others. `None` means all
/// addresses, 0.0.0.0 all IPv4 addresses, and :: all IPv6 addresses.
pub fn hold_port_at(
    addr: Option<IpAddr>,
    (protocol, port): HostPort,
) -> io::Result<(OwnedFd, u16)> {
    let port = rootless::check_port(addr, (protocol, port))?;
    bind_port(addr, (protocol, port))
}

/// Binds a socket on all addresses for a server of the daemon, such as the router.
pub fn bind_host_port(port: HostPort) -> io::Result<OwnedFd> {
    let bound = rootless::on_host(move || bind_port(None, port));
    Ok(bound.map_err(|error| rootless::explain(port, error))?.0)
}

/// Binds a socket in the calling thread's network namespace, and returns it with its port.
pub(crate) fn bind_port(
    addr: Option<IpAddr>,
    (protocol, port): HostPort,
) -> io::Result<(OwnedFd, u16)> {
    let kind = match protocol {
        Protocol::Tcp => SockType::Stream,
        Protocol::Udp => SockType::Datagram,
        // Many kernels do not support SCTP sockets.
        Protocol::Sctp => return Err(Errno::EPROTONOSUPPORT.into()),
    };
    let any = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let socket = if let Some(addr) = addr {
        bind_to((addr, port).into(), kind, Versions::One)?
    } else {
        let any6 = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        match bind_to(any6, kind, Versions::Both) {
            Err(Errno::EAFNOSUPPORT | Errno::EADDRNOTAVAIL) => {
                bind_to((any, port).into(), kind, Versions::One)?
            }
            result => result?,
        }
    };
    let bound: SockaddrStorage = getsockname(socket.as_raw_fd())?;
    let v4 = bound.as_sockaddr_in().map(SockaddrIn::port);
    let v6 = bound.as_sockaddr_in6().map(SockaddrIn6::port);
    Ok((socket, v4.or(v6).unwrap_or(port)))
}

/// The IP versions that a socket accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Versions {
    /// Only the version of its address.
    One,
    Both,
}

fn bind_to(addr: SocketAddr, kind: SockType, versions: Versions) -> nix::Result<OwnedFd> {
    let addr = SockaddrStorage::from(addr);
    let family = addr.family().ok_or(Errno::EAFNOSUPPORT)?;
    let socket = socket(family, kind, SockFlag::SOCK_CLOEXEC, None)?;
    if family == AddressFamily::Inet6 {
        setsockopt(&socket, Ipv6V6Only, &(versions == Versions::One))?;
    }
    let addr = &addr;
    match bind(socket.as_raw_fd(), addr) {
        // SO_REUSEADDR ignores a previous program's closing connections (socket(7)). It also lets other sockets bind,
        // so it is set only briefly and only on retry: two daemons may want the port at the same time.
        Err(Errno::EADDRINUSE) if kind == SockType::Stream => {
            setsockopt(&socket, ReuseAddr, &true)?;
            bind(socket.as_raw_fd(), addr)?;
            setsockopt(&socket, ReuseAddr, &false)?;
        }
        result => result?,
    }
    Ok(socket)
}

fn is_taken(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

/// Returns the ports of all sockets that the kernel lists.
fn all_ports() -> BTreeSet<HostPort> {
    let of = |protocol| {
        let sockets = sockets(|socket| socket.sockets(protocol)).into_iter();
        sockets.map(move |socket| (protocol, socket.addr.port()))
    };
    of(Protocol::Tcp).chain(of(Protocol::Udp)).collect()
}

/// Returns the listed sockets, or an empty list if the kernel does not support sock_diag.
fn sockets(list: impl FnOnce(&mut Socket) -> Result<Vec<Listener>, KernelError>) -> Vec<Listener> {
    let socket = Socket::diagnosis().map_err(|error| KernelError::new("netlink socket", &error));
    let found = socket.and_then(|mut socket| list(&mut socket));
    found
        .inspect_err(|error| tracing::debug!(%error, "failed to list the host's sockets"))
        .unwrap_or_default()
}

/// The programs that have these sockets open, as far as this process may see them.
fn programs(inodes: &BTreeSet<u32>) -> BTreeMap<u32, (String, u32)> {
    let mut found = BTreeMap::new();
    // Ignore errors, because processes can exit or be inaccessible.
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = process
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok())
        else {
            continue;
        };
        let files = fs::read_dir(process.path().join("fd"));
        for file in files.into_iter().flatten().flatten() {
            let target = fs::read_link(file.path()).unwrap_or_default();
            let inode = target.to_str().and_then(|target| {
                let number = target.strip_prefix("socket:[")?.strip_suffix(']')?;
                number.parse().ok()
            });
            if let Some(inode) = inode.filter(|inode| inodes.contains(inode)) {
                let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
                let program = (name.trim_end().to_owned(), pid);
                found.entry(inode).or_insert(program);
            }
        }
        if found.len() == inodes.len() {
            break;
        }
    }
    found
}

/// Returns the addresses at which programs in `namespace` accept TCP connections. Blocks.
pub fn tcp_listeners(namespace: std::os::fd::BorrowedFd<'_>) -> io::Result<Vec<SocketAddr>> {
    let mut socket = crate::sys::in_namespace(namespace, Socket::diagnosis)??;
    let servers = socket.tcp_servers().map_err(io::Error::other)?;
    Ok(servers
        .iter()
        .map(|own| SocketAddr::new(own.addr.ip().to_canonical(), own.addr.port()))
        .collect())
}

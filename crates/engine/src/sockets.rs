//! TCP sockets in the network namespace of a container.

use std::{
    collections::BTreeSet,
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd, OwnedFd},
    thread,
    time::Duration,
};

use futures_util::future::BoxFuture;
use nix::sched::{CloneFlags, setns};
use shoal_types::ContainerId;
use tokio::{
    net::{TcpSocket, TcpStream},
    task::spawn_blocking,
    time::timeout,
};

use crate::engine::Engine;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

impl Engine {
    /// Connects to a port of a container, on whichever of its addresses the port is open. `pid` is
    /// its first process.
    pub fn connect_to_port(
        &self,
        id: ContainerId,
        pid: u32,
        port: u16,
    ) -> BoxFuture<'static, io::Result<TcpStream>> {
        let runtime = self.runtime().clone();
        let connecting = async move {
            // The supervisor opens the namespace, because another process may have `pid` by now.
            let namespace = runtime.netns(id.as_str()).await;
            let namespace =
                namespace.map_err(|_| io::Error::other("the container is not running"))?;
            let refusal =
                match connect(namespace.try_clone()?, (Ipv4Addr::LOCALHOST, port).into()).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => error.kind(),
                };

            // Linux connects an unspecified address to the loopback interface.
            let open = listening(pid).await;
            let addr = open.into_iter().find(|addr| addr.port() == port);
            connect(namespace, addr.ok_or(refusal)?).await
        };
        Box::pin(async move { timeout(CONNECT_TIMEOUT, connecting).await? })
    }
}

/// Connects to `addr` from a network namespace.
pub async fn connect(namespace: OwnedFd, addr: SocketAddr) -> io::Result<TcpStream> {
    let (sender, socket) = tokio::sync::oneshot::channel();
    let create = move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        if addr.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }
    };
    // A new thread, because it stays in the container's namespace.
    thread::Builder::new().spawn(move || drop(sender.send(create())))?;
    socket.await.map_err(io::Error::other)??.connect(addr).await
}

/// Returns the TCP addresses that are listened on in the network namespace of `pid`, except that of
/// Shoal's DNS server.
pub async fn listening(pid: u32) -> BTreeSet<SocketAddr> {
    spawn_blocking(move || read_listeners(pid))
        .await
        .unwrap_or_default()
}

fn read_listeners(pid: u32) -> BTreeSet<SocketAddr> {
    let namespace = fs::File::open(format!("/proc/{pid}/ns/net"));
    let listed = namespace.and_then(|file| shoal_network::tcp_listeners(file.as_fd()));

    // These files need no kernel module, but each read scans the whole host's connection table.
    let all = listed.unwrap_or_else(|_| {
        let listeners = connections(pid)
            .into_iter()
            .filter(Connection::is_listening);
        listeners.map(|own| own.local).collect()
    });
    all.into_iter()
        .filter(|addr| addr.ip() != Ipv4Addr::new(127, 0, 0, 11))
        .collect()
}

/// A TCP socket, as `/proc/net/tcp` lists it.
#[derive(Debug, Clone, Copy)]
pub struct Connection {
    pub local: SocketAddr,
    pub peer: SocketAddr,
    /// The kernel's number for the TCP state.
    pub state: u8,
    pub inode: u64,
}

impl Connection {
    pub fn is_listening(&self) -> bool {
        self.state == 0x0A
    }

    /// Returns whether the state is `CLOSE_WAIT`.
    pub fn is_closed_by_peer(&self) -> bool {
        self.state == 0x08
    }
}

/// Returns the TCP sockets in the network namespace of `pid`. This call blocks.
pub fn connections(pid: u32) -> Vec<Connection> {
    let tables = ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")));
    let lines = tables.iter().flatten().flat_map(|table| table.lines());
    lines.filter_map(parse_connection).collect()
}

fn parse_connection(line: &str) -> Option<Connection> {
    let mut fields = line.split_whitespace();
    Some(Connection {
        local: parse_address(fields.nth(1)?)?,
        peer: parse_address(fields.next()?)?,
        state: u8::from_str_radix(fields.next()?, 16).ok()?,
        inode: fields.nth(5)?.parse().ok()?,
    })
}

/// An address consists of 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (addr, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..addr.len()).step_by(8) {
        let word = u32::from_str_radix(addr.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip: IpAddr = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => octets.into(),
        Err(bytes) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn listeners_are_read_from_the_kernel() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(read_listeners(std::process::id()).contains(&listener.local_addr().unwrap()));
        let line = |state| {
            format!(
                "0: {}:1F90 {0}:0000 {state} 0:0 0:0 0 0 0 7",
                "0".repeat(32)
            )
        };
        let [listener, open] = ["0A", "01"].map(|state| parse_connection(&line(state)).unwrap());
        assert_eq!(listener.local, "[::]:8080".parse().unwrap());
        assert!(listener.is_listening() && !open.is_listening());
    }
}

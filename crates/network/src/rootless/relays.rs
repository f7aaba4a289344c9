//! A set of listening sockets, each relayed to a target in another network namespace.

use std::{collections::BTreeMap, io, net::SocketAddr, os::fd::OwnedFd, sync::Arc};

use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};
use tokio::{
    net::{TcpListener, UdpSocket},
    runtime::Handle,
    sync::Semaphore,
    task::JoinHandle,
};

use crate::{
    model::Protocol,
    proxy::{tcp, udp},
    reserved::bind_port,
};

/// A protocol, the address to listen on, and the target.
pub(super) type Forward = (Protocol, SocketAddr, SocketAddr);

pub(super) struct Relays {
    /// The runtime whose thread is in the network namespace of the targets.
    targets: Handle,
    connections: Arc<Semaphore>,
    max_flows: usize,
    running: BTreeMap<Forward, JoinHandle<()>>,
}

impl Relays {
    pub(super) fn new(targets: Handle, (connections, flows): (u32, u32)) -> Self {
        Self {
            targets,
            connections: Arc::new(Semaphore::new(connections as usize)),
            max_flows: flows as usize,
            running: BTreeMap::new(),
        }
    }

    pub(super) fn running(&self) -> Vec<Forward> {
        self.running.keys().copied().collect()
    }

    /// Listens on exactly these addresses, in the calling thread's namespace, and returns the errors.
    /// Established TCP connections are not affected.
    pub(super) async fn apply(&mut self, wanted: &[Forward]) -> Vec<String> {
        let removed = self
            .running
            .extract_if(.., |forward, _| !wanted.contains(forward));
        for (_, task) in removed.collect::<Vec<_>>() {
            task.abort();
            let _ = task.await;
            // A UDP socket closes with its flows, which are cancelled before this task runs.
            let _ = self.targets.spawn(tokio::task::yield_now()).await;
        }

        let mut errors = Vec::new();
        for forward @ (protocol, addr, target) in wanted.iter().copied() {
            if self.running.contains_key(&forward) {
                continue;
            }
            let bound = bind_port(Some(addr.ip()), (protocol, addr.port()));
            let started = bound.and_then(|(socket, _)| match protocol {
                Protocol::Tcp => self.relay_tcp(socket, target),
                _ => self.relay_udp(socket, target),
            });
            match started {
                Ok(task) => drop(self.running.insert(forward, task)),
                Err(error) => errors.push(format!("failed to publish {addr}/{protocol}: {error}")),
            }
        }
        errors
    }

    fn relay_tcp(&self, socket: OwnedFd, target: SocketAddr) -> io::Result<JoinHandle<()>> {
        // Without this option, closed connections would block the port for a minute.
        setsockopt(&socket, sockopt::ReuseAddr, &true)?;
        listen(&socket, Backlog::MAXCONN)?;
        let listener = std::net::TcpListener::from(socket);
        listener.set_nonblocking(true)?;

        let _runtime = self.targets.enter();
        let (listener, permits) = (TcpListener::from_std(listener)?, self.connections.clone());
        Ok(tokio::spawn(tcp::serve(listener, permits, move |_| {
            Some(target)
        })))
    }

    fn relay_udp(&self, socket: OwnedFd, target: SocketAddr) -> io::Result<JoinHandle<()>> {
        let socket = std::net::UdpSocket::from(socket);
        socket.set_nonblocking(true)?;
        if socket.local_addr()?.is_ipv4() {
            setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?;
        } else {
            setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?;
        }

        let _runtime = self.targets.enter();
        let socket = UdpSocket::from_std(socket)?;
        Ok(tokio::spawn(udp::serve(
            socket,
            self.max_flows,
            move |_| Some(target),
        )))
    }
}

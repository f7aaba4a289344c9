//! Serves one container's DNS sockets.

use std::{io, os::fd::AsFd, sync::Arc, time::Duration};

use parking_lot::RwLock;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::{Semaphore, watch},
    task::JoinSet,
    time::timeout,
};

use super::{
    answer::{Answer, answer, failure},
    forward::{Forwarder, framed, upstreams},
    sockets::{ClientKey, Sockets},
    table::Table,
};

/// The idle timeout of a TCP connection.
const IDLE: Duration = Duration::from_secs(10);
/// The maximum number of TCP connections per container. Further connections are closed.
const CONNECTIONS: usize = 64;
/// The maximum number of concurrent forwarded queries per container. It is an eighth of the node's limit, so one container cannot
/// starve the others.
const FORWARDED: usize = 128;
/// The largest query over UDP. A name has at most 255 bytes.
const LARGEST_QUERY: usize = 2048;
/// The delay after a failed `accept`, for example when file descriptors run out.
const PAUSE: Duration = Duration::from_millis(50);

/// The state that the servers of all containers share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) table: RwLock<Table>,
    pub(super) forwarder: Forwarder,
}

pub(super) struct Server {
    shared: Arc<Shared>,
    key: ClientKey,
    sockets: Arc<Sockets>,
    udp: UdpSocket,
    tcp: TcpListener,
    permits: Semaphore,
}

impl Server {
    pub(super) fn new(
        shared: Arc<Shared>,
        key: ClientKey,
        sockets: Arc<Sockets>,
    ) -> io::Result<Self> {
        Ok(Self {
            shared,
            key,
            udp: UdpSocket::from_std(sockets.udp.try_clone()?)?,
            tcp: TcpListener::from_std(sockets.tcp.try_clone()?)?,
            sockets,
            permits: Semaphore::new(FORWARDED),
        })
    }

    /// Serves queries until `retired` changes, and then finishes those that it has read. Dropping the future cancels them.
    pub(super) async fn run(self: Arc<Self>, mut retired: watch::Receiver<bool>) {
        let (mut queries, mut connections) = (JoinSet::new(), JoinSet::new());
        let mut buffer = vec![0; LARGEST_QUERY];
        loop {
            // Every branch is cancel-safe. An error affects only one query or connection.
            tokio::select! {
                received = self.udp.recv_from(&mut buffer) => {
                    let Ok((length, from)) = received else { continue };
                    let question = &buffer[..length];
                    match self.answer(question, true) {
                        Answer::Nothing => {}
                        Answer::Message(bytes) => drop(self.udp.send_to(&bytes, from).await),
                        Answer::Forward => {
                            let (server, question) = (self.clone(), question.to_vec());
                            queries.spawn(async move {
                                // The container can block sending, so the response must not wait.
                                if let Some(bytes) = server.forward(&question, false).await {
                                    drop(server.udp.try_send_to(&bytes, from));
                                }
                            });
                        }
                    }
                }
                accepted = self.tcp.accept() => match accepted {
                    Ok((stream, _)) => {
                        while connections.try_join_next().is_some() {}
                        if connections.len() < CONNECTIONS {
                            connections.spawn(self.clone().serve_connection(stream));
                        }
                    }
                    Err(_) => tokio::time::sleep(PAUSE).await,
                },
                _ = retired.changed() => break,
            }
            while queries.try_join_next().is_some() {}
        }
        while queries.join_next().await.is_some() {}
        while connections.join_next().await.is_some() {}
    }

    async fn serve_connection(self: Arc<Self>, mut stream: TcpStream) -> io::Result<()> {
        loop {
            let length = timeout(IDLE, stream.read_u16()).await??;
            let mut question = vec![0; length.into()];
            timeout(IDLE, stream.read_exact(&mut question)).await??;
            let response = match self.answer(&question, false) {
                Answer::Nothing => None,
                Answer::Message(bytes) => Some(bytes),
                Answer::Forward => self.forward(&question, true).await,
            };
            let Some(bytes) = response else {
                return Ok(());
            };
            timeout(IDLE, stream.write_all(&framed(&bytes))).await??;
        }
    }

    fn answer(&self, question: &[u8], datagram: bool) -> Answer {
        let table = self.shared.table.read();
        match table.clients.get(&self.key) {
            Some((client, _)) => answer(question, client, &table.zones_of(client), datagram),
            None => Answer::Nothing,
        }
    }

    /// Returns the response of an upstream server, or else SERVFAIL.
    async fn forward(&self, question: &[u8], is_tcp: bool) -> Option<Vec<u8>> {
        let Ok(_permit) = self.permits.try_acquire() else {
            return failure(question);
        };
        let servers = {
            let table = self.shared.table.read();
            let (client, _) = table.clients.get(&self.key)?;
            let zones = table.zones_of(client);
            upstreams(client.upstreams.as_deref(), table.inherited(&zones), &zones)
        };
        let namespace = self.sockets.namespace.as_fd();
        let asked = self
            .shared
            .forwarder
            .ask(question, &servers, namespace, is_tcp);
        asked.await.or_else(|| failure(question))
    }
}

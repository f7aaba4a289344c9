//! The sockets of one network's DNS server.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    task::JoinSet,
    time::timeout,
};

use super::{
    Shared,
    answer::{Answer, answer, failure},
    forward::framed,
    zone::Client,
};

/// The idle timeout of a TCP connection.
const IDLE: Duration = Duration::from_secs(10);
/// The maximum number of TCP connections per network.
const CONNECTIONS: usize = 256;
/// The delay after a failed `accept`, for example when file descriptors run out.
const PAUSE: Duration = Duration::from_millis(50);

/// Serves queries until the future is dropped.
pub(super) async fn serve(shared: Arc<Shared>, network: String, udp: UdpSocket, tcp: TcpListener) {
    let network: Arc<str> = network.into();
    tokio::join!(
        serve_udp(shared.clone(), network.clone(), udp),
        serve_tcp(shared, network, tcp)
    );
}

async fn serve_udp(shared: Arc<Shared>, network: Arc<str>, socket: UdpSocket) {
    let socket = Arc::new(socket);
    // Dropping the set aborts its tasks, so no query outlives its network.
    let mut waiting = JoinSet::new();
    let mut buffer = vec![0; usize::from(u16::MAX)];
    loop {
        // An error affects only one datagram, for example an ICMP error for an earlier response.
        let Ok((length, from)) = socket.recv_from(&mut buffer).await else {
            continue;
        };
        while waiting.try_join_next().is_some() {}
        let question = &buffer[..length];
        let IpAddr::V4(addr) = from.ip() else {
            continue;
        };
        let client = shared.client(&network, addr);
        let at_once = client.map(|client| shared.answer(&client, question, true));
        match at_once {
            Some(Answer::Nothing) => {}
            Some(Answer::Message(bytes)) => drop(socket.send_to(&bytes, from).await),
            Some(Answer::Forward) | None => {
                let (shared, socket, network) = (shared.clone(), socket.clone(), network.clone());
                let question = question.to_vec();
                waiting.spawn(async move {
                    if let Some(bytes) = shared.respond(&network, addr, &question, true).await {
                        drop(socket.send_to(&bytes, from).await);
                    }
                });
            }
        }
    }
}

async fn serve_tcp(shared: Arc<Shared>, network: Arc<str>, listener: TcpListener) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    let mut connections = JoinSet::new();
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let (shared, network) = (shared.clone(), network.clone());
        connections.spawn(async move {
            // An error affects only this client, which sees the connection close.
            let _ = serve_connection(&shared, &network, stream, from).await;
            drop(permit);
        });
    }
}

async fn serve_connection(
    shared: &Shared,
    network: &str,
    mut stream: TcpStream,
    from: SocketAddr,
) -> std::io::Result<()> {
    let IpAddr::V4(addr) = from.ip() else {
        return Ok(());
    };
    loop {
        let length = timeout(IDLE, stream.read_u16()).await??;
        let mut question = vec![0; length.into()];
        timeout(IDLE, stream.read_exact(&mut question)).await??;
        let Some(bytes) = shared.respond(network, addr, &question, false).await else {
            return Ok(());
        };
        timeout(IDLE, stream.write_all(&framed(&bytes))).await??;
    }
}

impl Shared {
    fn answer(&self, client: &Client, question: &[u8], datagram: bool) -> Answer {
        answer(question, client, &self.zones_of(client), datagram)
    }

    /// Returns the response to send, if any.
    async fn respond(
        &self,
        network: &str,
        from: Ipv4Addr,
        question: &[u8],
        datagram: bool,
    ) -> Option<Vec<u8>> {
        let client = self.wait_for_client(network, from).await;
        match self.answer(&client, question, datagram) {
            Answer::Nothing => None,
            Answer::Message(bytes) => Some(bytes),
            Answer::Forward => {
                let answered = match client.permits.try_acquire() {
                    Ok(_permit) => {
                        let upstreams = client.upstreams.as_deref();
                        self.forwarder.ask(question, upstreams, !datagram).await
                    }
                    Err(_) => None,
                };
                answered.or_else(|| failure(question))
            }
        }
    }
}

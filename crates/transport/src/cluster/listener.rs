//! The manager's side of the cluster port.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use shoal_types::{Timestamp, wire::Purpose};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_util::sync::CancellationToken;

use super::{
    ClusterTls, HANDSHAKE_LIMIT,
    admission::{self, Admission, FRAME_BYTES, Refusal},
    tcp, tls,
};
use crate::{
    clock,
    identity::{Certificate, CertificateError, Identity, certificate::BACKDATE},
    session::{ReceiveError, SendError},
    stream::{self, Stream},
};

/// The maximum number of concurrent handshakes. Further connections wait in the kernel's queue, so
/// agents that reconnect together are served in order and no work is wasted.
const HANDSHAKES: usize = 256;
/// The delay after a failed `accept`. Without file descriptors or memory, an immediate retry would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The time and byte limits for draining a refused connection. Closing it with unread data would
/// reset it, and the client might not receive the reason.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 64 << 10;

/// An accepted connection.
#[derive(derive_more::Debug)]
#[debug("Incoming({purpose:?} from {identity:?} at {remote:?})")]
pub struct Incoming {
    /// The identity in the node's certificate; `None` only if `purpose` needs none.
    pub identity: Option<Identity>,
    /// When that certificate was issued, to the second.
    pub issued: Option<Timestamp>,
    pub remote: SocketAddr,
    pub purpose: Purpose,
    pub stream: Stream,
}

/// The cluster port of a manager.
#[derive(Debug)]
pub struct ClusterListener {
    tls: ClusterTls,
    tcp: TcpListener,
    pub(super) limit: Duration,
}

impl ClusterListener {
    pub(super) fn bind(tls: ClusterTls, addr: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            tls,
            tcp: tcp::listen(addr)?,
            limit: HANDSHAKE_LIMIT,
        })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Passes every accepted connection to `handler`, which must not block. On `stop`, closes the port and drops
    /// unfinished handshakes; accepted connections stay open.
    pub async fn run(self, handler: Arc<dyn Fn(Incoming) + Send + Sync>, stop: CancellationToken) {
        let mut handshakes = JoinSet::new();
        loop {
            tokio::select! {
                // All three arms are cancel-safe, so no connection is lost between iterations.
                () = stop.cancelled() => return,
                Some(ended) = handshakes.join_next() => {
                    if let Err(error) = ended {
                        tracing::error!(%error, "the handler of a cluster connection panicked");
                    }
                }
                accepted = self.tcp.accept(), if handshakes.len() < HANDSHAKES => match accepted {
                    Ok((tcp, remote)) => {
                        let (tls, handler) = (self.tls.clone(), Arc::clone(&handler));
                        let limit = self.limit;
                        handshakes.spawn(async move {
                            match time::timeout(limit, receive(&tls, tcp, remote)).await {
                                Ok(Ok(incoming)) => handler(incoming),
                                Ok(Err(rejection)) => {
                                    rejection.log(remote);
                                    if let Rejection::Tls { tcp, .. } = rejection {
                                        linger(tcp).await;
                                    }
                                }
                                Err(_elapsed) => Rejection::Slow(limit).log(remote),
                            }
                        });
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a cluster connection");
                        time::sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
    }
}

/// Why a connection was not established.
#[derive(Debug, thiserror::Error)]
enum Rejection {
    #[error("the certificate's dates were refused again")]
    Repeated,
    #[error("the handshake timed out after {} s", .0.as_secs_f32())]
    Slow(Duration),
    #[error("the peer closed the connection without sending data")]
    Silent,
    #[error("failed to set up the connection: {0}")]
    Socket(#[source] io::Error),
    #[error("the TLS handshake failed: {source}")]
    Tls { source: io::Error, tcp: TcpStream },
    #[error("the peer does not speak the cluster port's protocol")]
    Protocol,
    #[error("the peer's certificate is not a node certificate: {0}")]
    Certificate(#[from] CertificateError),
    #[error("failed to read the connection's purpose: {0}")]
    Purpose(#[source] ReceiveError),
    #[error("failed to answer the peer: {0}")]
    Gone(#[source] SendError),
    #[error("{refusal}")]
    Refused {
        refusal: Refusal,
        purpose: Purpose,
        peer: Option<Identity>,
    },
}

impl Rejection {
    fn log(&self, remote: SocketAddr) {
        match self {
            // The node calls several times a second, and its first refusal was logged.
            Self::Repeated => {}
            // Load balancers and monitors do this routinely to check the port.
            Self::Silent => {
                tracing::debug!(peer.addr = %remote, "cluster connection closed without data, probably by a port check");
            }
            // After this node was stalled, this happens for every client that timed out.
            Self::Tls { source, .. } if source.kind() == io::ErrorKind::UnexpectedEof => {
                tracing::debug!(peer.addr = %remote, "the peer closed the cluster connection");
            }
            Self::Refused {
                refusal,
                purpose,
                peer,
            } => tracing::warn!(
                peer.addr = %remote,
                peer.node = peer.map(|peer| tracing::field::display(peer.node)),
                ?purpose,
                reason = %refusal,
                "cluster connection refused"
            ),
            other => tracing::warn!(
                peer.addr = %remote, reason = %other, "cluster connection refused"
            ),
        }
    }
}

async fn receive(
    tls: &ClusterTls,
    tcp: TcpStream,
    remote: SocketAddr,
) -> Result<Incoming, Rejection> {
    tcp::prepare(&tcp).map_err(Rejection::Socket)?;
    if tcp.peek(&mut [0]).await.map_err(Rejection::Socket)? == 0 {
        return Err(Rejection::Silent);
    }
    // Use the current certificate.
    let own = tls.credentials();
    let acceptor = TlsAcceptor::from(own.server_config());
    let mut stream = match acceptor.accept(tcp).into_fallible().await {
        Ok(stream) => stream,
        Err((source, tcp)) => return Err(Rejection::Tls { source, tcp }),
    };
    let (_, connection) = stream.get_ref();
    if connection.alpn_protocol() != Some(tls::ALPN) {
        return Err(Rejection::Protocol);
    }
    let certificate = connection
        .peer_certificates()
        .and_then(<[_]>::first)
        .map(|leaf| Certificate::parse(leaf))
        .transpose()?;
    let purpose: Purpose = match stream::read_frame(&mut stream, FRAME_BYTES).await {
        Ok(purpose) => purpose.ok_or(Rejection::Silent)?,
        Err(error) => {
            if matches!(error, ReceiveError::Decode(_)) {
                refuse(stream, &Refusal::Unknown).await;
            }
            return Err(Rejection::Purpose(error));
        }
    };
    let ours = own.identity().cluster;
    match admission::admit(certificate.as_ref(), purpose, ours, clock::now()) {
        Ok(identity) => {
            if let (Some(peer), Purpose::Session) = (identity, purpose) {
                tls.outdated.forget(peer.node);
            }
            let answered = stream::write_frame(&mut stream, &Admission::Welcome).await;
            answered.map_err(Rejection::Gone)?;
            let issued = certificate.map(|c| c.validity.not_before.after(BACKDATE));
            Ok(Incoming {
                identity,
                issued,
                remote,
                purpose,
                stream: Box::new(stream),
            })
        }
        Err(refusal) => {
            refuse(stream, &refusal).await;
            if let (Refusal::Clock { .. }, Some(peer)) = (&refusal, &certificate)
                && tls.outdated.record(peer.identity.node, peer.validity)
            {
                return Err(Rejection::Repeated);
            }
            Err(Rejection::Refused {
                refusal,
                purpose,
                peer: certificate.map(|certificate| certificate.identity),
            })
        }
    }
}

/// Sends the reason to the client, and shuts down TLS and TCP cleanly. An error means that the
/// client has already disconnected.
async fn refuse(mut stream: TlsStream<TcpStream>, refusal: &Refusal) {
    drop(stream::write_frame(&mut stream, &Admission::from(refusal)).await);
    drop(stream.shutdown().await);
}

/// Lets the client read the alert.
async fn linger(mut tcp: TcpStream) {
    drop(tcp.shutdown().await);
    let drained = async {
        let mut rest = tcp.take(LINGER_BYTES);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    drop(time::timeout(LINGER, drained).await);
}

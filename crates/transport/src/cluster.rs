//! The cluster port: how nodes reach managers over the network.
//!
//! [`ClusterTls::connect`] connects only to a manager of the node's own cluster. [`ClusterListener::run`] accepts only
//! nodes of the cluster, except for join requests. Both ends use the certificate that is current when they connect.
//! After the TLS handshake, the client states the connection's purpose and the server accepts or refuses it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use rustls::{ClientConfig, pki_types::CertificateDer};
use shoal_types::{ClusterId, NodeId, spec::Role, wire::Purpose};
use tokio::{net::TcpStream, sync::watch, time};
use tokio_rustls::{TlsConnector, client::TlsStream};

use crate::{
    clock,
    identity::{Certificate, Credentials},
    stream::{self, Stream},
};

mod admission;
mod error;
mod listener;
mod outdated;
mod tcp;
pub(crate) mod tls;

use admission::{Admission, FRAME_BYTES};
pub use error::ConnectError;
pub use listener::{ClusterListener, Incoming};
pub use outdated::OutdatedPeers;

pub use crate::call::{AskError, answer, ask};

/// The timeout for the TLS handshake, the purpose and its answer. The listener uses the same timeout.
const HANDSHAKE_LIMIT: Duration = Duration::from_secs(5);

/// Connects to managers, and listens as one, with the node's current credentials.
#[derive(Debug, Clone)]
pub struct ClusterTls {
    credentials: watch::Receiver<Credentials>,
    outdated: OutdatedPeers,
}

impl ClusterTls {
    /// Each handshake uses the current value of `credentials`.
    pub fn new(credentials: watch::Receiver<Credentials>) -> Self {
        Self {
            credentials,
            outdated: OutdatedPeers::default(),
        }
    }

    pub fn outdated_peers(&self) -> OutdatedPeers {
        self.outdated.clone()
    }

    pub fn credentials(&self) -> Credentials {
        self.credentials.borrow().clone()
    }

    /// Connects to the manager at `addr` (`host:port`), which must be `expect` if given. The stream
    /// starts after the manager has accepted `purpose`. Times out after 2 s per address of the
    /// host, plus 5 s for the handshake.
    pub async fn connect(
        &self,
        addr: &str,
        expect: Option<NodeId>,
        purpose: Purpose,
    ) -> Result<Stream, ConnectError> {
        let credentials = self.credentials();
        let ours = credentials.identity().cluster;
        let check = |chain: &[CertificateDer<'_>]| check_manager(addr, chain, Some(ours), expect);
        let config = credentials.client_config();
        let (stream, admission, ()) = open(addr, config, None, purpose, check).await?;
        check_admission(addr, admission, Some(&credentials))?;
        Ok(stream)
    }

    /// Listens on `addr`; connections queue until [`ClusterListener::run`] takes them.
    #[expect(
        clippy::unused_async,
        reason = "a socket must be registered with a runtime, which an async function has"
    )]
    pub async fn bind(&self, addr: SocketAddr) -> std::io::Result<ClusterListener> {
        ClusterListener::bind(self.clone(), addr)
    }
}

/// Connects a node without a certificate to the manager at `addr`, and trusts the root certificate with the digest from
/// the join token. Returns the stream for a [`JoinRequest`](shoal_types::wire::JoinRequest), and that root certificate
/// in DER.
pub async fn connect_to_join(
    addr: &str,
    digest: [u8; 32],
) -> Result<(Stream, Vec<u8>), ConnectError> {
    connect_by_token(addr, digest, Purpose::Join).await
}

/// Like [`connect_to_join`], for any purpose that needs no certificate.
pub async fn connect_by_token(
    addr: &str,
    digest: [u8; 32],
    purpose: Purpose,
) -> Result<(Stream, Vec<u8>), ConnectError> {
    let check = |chain: &[CertificateDer<'_>]| {
        check_manager(addr, chain, None, None)?;
        let root = tls::find_root(chain, digest).expect("the handshake found it");
        Ok(root.to_vec())
    };
    let config = Arc::new(tls::joining_config(digest));
    let (stream, admission, root) = open(addr, config, Some(digest), purpose, check).await?;
    check_admission(addr, admission, None)?;
    Ok((stream, root))
}

/// Connects over TCP and TLS, runs `check` on the server's certificates, sends the purpose and
/// reads the answer.
async fn open<T>(
    addr: &str,
    config: Arc<ClientConfig>,
    digest: Option<[u8; 32]>,
    purpose: Purpose,
    check: impl FnOnce(&[CertificateDer<'_>]) -> Result<T, ConnectError>,
) -> Result<(Stream, Admission, T), ConnectError> {
    let tcp = tcp::connect(addr).await?;
    if purpose == Purpose::Session {
        tcp::for_session(&tcp).map_err(|source| ConnectError::Unreachable {
            addr: addr.to_owned(),
            source,
        })?;
    }
    let opened = async {
        let connector = TlsConnector::from(config);
        let mut stream: TlsStream<TcpStream> = connector
            .connect(tls::server_name(), tcp)
            .await
            .map_err(|error| ConnectError::from_io(addr, digest, error))?;
        let (_, connection) = stream.get_ref();
        if connection.alpn_protocol() != Some(tls::ALPN) {
            return Err(ConnectError::NotShoal {
                addr: addr.to_owned(),
            });
        }
        let checked = check(connection.peer_certificates().unwrap_or_default())?;
        // A server that refused the certificate may have closed the connection already. Its last
        // message has the reason.
        let sent = stream::write_frame(&mut stream, &purpose).await;
        let admission = stream::read_frame(&mut stream, FRAME_BYTES)
            .await
            .map_err(|error| ConnectError::from_receive(addr, error))?;
        sent.map_err(|error| ConnectError::from_send(addr, error))?;
        let admission = admission.ok_or_else(|| ConnectError::Closed {
            addr: addr.to_owned(),
            source: None,
        })?;
        let stream: Stream = Box::new(stream);
        Ok((stream, admission, checked))
    };
    match time::timeout(HANDSHAKE_LIMIT, opened).await {
        Ok(result) => result,
        Err(_elapsed) => Err(ConnectError::Timeout {
            addr: addr.to_owned(),
            doing: "the TLS handshake",
            limit: HANDSHAKE_LIMIT,
        }),
    }
}

/// Checks that `chain`, which the root signed, belongs to an acceptable manager.
fn check_manager(
    addr: &str,
    chain: &[CertificateDer<'_>],
    ours: Option<ClusterId>,
    expect: Option<NodeId>,
) -> Result<(), ConnectError> {
    let addr = || addr.to_owned();
    let leaf = chain.first().map_or(&[][..], |leaf| leaf);
    let certificate = Certificate::parse(leaf).map_err(|source| ConnectError::Certificate {
        addr: addr(),
        source,
    })?;
    let identity = certificate.identity;
    if let Some(ours) = ours.filter(|ours| *ours != identity.cluster) {
        return Err(ConnectError::ForeignCluster {
            addr: addr(),
            theirs: identity.cluster,
            ours,
        });
    }
    let now = clock::now();
    if !certificate.validity.contains(now) {
        return Err(ConnectError::Clock {
            addr: addr(),
            node: identity.node,
            validity: certificate.validity,
            now,
        });
    }
    if let Some(expected) = expect.filter(|expected| *expected != identity.node) {
        return Err(ConnectError::OtherNode {
            addr: addr(),
            expected,
            found: identity.node,
        });
    }
    if identity.role != Role::Manager {
        return Err(ConnectError::Worker {
            addr: addr(),
            node: identity.node,
        });
    }
    Ok(())
}

fn check_admission(
    addr: &str,
    admission: Admission,
    own: Option<&Credentials>,
) -> Result<(), ConnectError> {
    let addr = addr.to_owned();
    match (admission, own) {
        (Admission::Welcome, _) => Ok(()),
        (Admission::Clock { now }, Some(own)) => Err(ConnectError::ClockThere {
            addr,
            validity: own.validity(),
            theirs: now,
            ours: clock::now(),
        }),
        (Admission::Clock { .. }, None) => Err(ConnectError::Refused {
            addr,
            reason: "the manager rejected a certificate's dates, but this node sent no certificate"
                .to_owned(),
        }),
        (Admission::Refused { reason }, _) => Err(ConnectError::Refused { addr, reason }),
    }
}

#[cfg(test)]
mod tests;

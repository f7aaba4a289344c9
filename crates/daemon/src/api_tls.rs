//! Mutual TLS for the API's TCP sockets.

use std::{collections::VecDeque, io, net::SocketAddr, path::Path, sync::Arc};

use anyhow::{Context, Result, ensure};
use rustls::{
    RootCertStore, ServerConfig,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::WebPkiClientVerifier,
};
use shoal_engine_api::{Listener, Peer, swarm::BoxDuplex};
use tokio::{
    net::{TcpListener, TcpStream},
    task::{AbortHandle, JoinSet},
    time::{Duration, timeout},
};
use tokio_rustls::TlsAcceptor;
use tracing::debug;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Above this number of unfinished handshakes, the oldest is cancelled.
const MAX_HANDSHAKES: usize = 256;

/// The daemon's certificate, and the CAs that sign the certificates of its clients.
#[derive(Clone)]
pub struct ApiTls(TlsAcceptor);

impl ApiTls {
    /// Reads the PEM files of `--tlscacert`, `--tlscert` and `--tlskey`.
    pub fn load(ca: &Path, cert: &Path, key: &Path) -> Result<Self> {
        let failed =
            |flag: &str, path: &Path| format!("failed to load --{flag} {}", path.display());
        let mut roots = RootCertStore::empty();
        for root in certificates(ca).with_context(|| failed("tlscacert", ca))? {
            roots.add(root).with_context(|| failed("tlscacert", ca))?;
        }
        let chain = certificates(cert).with_context(|| failed("tlscert", cert))?;
        let pem = std::fs::read(key).with_context(|| failed("tlskey", key))?;
        // The parser's error is dropped, because it may quote a line of the key.
        let private_key = PrivateKeyDer::from_pem_slice(&pem)
            .ok()
            .context("expected an unencrypted private key in PEM format")
            .with_context(|| failed("tlskey", key))?;
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.build()?)
            .with_single_cert(chain, private_key)
            .context("failed to use --tlscert with --tlskey")?;
        Ok(Self(Arc::new(config).into()))
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let pem = std::fs::read(path)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let all = all.unwrap_or_default();
    ensure!(!all.is_empty(), "expected certificates in PEM format");
    Ok(all)
}

/// Returns the TLS configuration for a connection.
type Acceptor = Box<dyn Fn(&TcpStream) -> TlsAcceptor + Send>;

/// Yields the connections that have completed a handshake. Handshakes run concurrently, so a stalled client delays no other.
pub(crate) struct TlsListener {
    listener: TcpListener,
    acceptor: Acceptor,
    handshakes: JoinSet<Option<(BoxDuplex, SocketAddr)>>,
    /// The client of the last connection that was accepted.
    peer: Peer,
    /// The handshakes in the order of their start.
    order: VecDeque<AbortHandle>,
}

impl TlsListener {
    pub(crate) fn new(listener: TcpListener, tls: ApiTls) -> Self {
        Self::with_acceptor(listener, Box::new(move |_| tls.0.clone()))
    }

    pub(crate) fn with_acceptor(listener: TcpListener, acceptor: Acceptor) -> Self {
        Self {
            listener,
            acceptor,
            handshakes: JoinSet::new(),
            peer: Peer::Unknown,
            order: VecDeque::new(),
        }
    }

    fn start_handshake(&mut self, stream: TcpStream, peer: SocketAddr) {
        self.order.retain(|handshake| !handshake.is_finished());
        if self.order.len() >= MAX_HANDSHAKES
            && let Some(oldest) = self.order.pop_front()
        {
            oldest.abort();
        }
        // Both options are optimizations. Keepalive detects a client that disappears during a quiet stream.
        let _ = stream.set_nodelay(true);
        let _ = nix::sys::socket::setsockopt(&stream, nix::sys::socket::sockopt::KeepAlive, &true);
        let acceptor = (self.acceptor)(&stream);
        let handshake = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream));
        self.order.push_back(self.handshakes.spawn(async move {
            match handshake.await.unwrap_or_else(|late| Err(late.into())) {
                Ok(stream) => Some((Box::new(stream) as BoxDuplex, peer)),
                Err(error) => {
                    debug!(%peer, %error, "failed to complete the TLS handshake of an API client");
                    None
                }
            }
        }));
    }
}

impl Listener for TlsListener {
    type Io = BoxDuplex;

    fn peer(&self, _: &BoxDuplex) -> Peer {
        self.peer
    }

    async fn accept(&mut self) -> io::Result<BoxDuplex> {
        loop {
            // Cancel-safe: unfinished handshakes stay in the set.
            tokio::select! {
                accepted = TcpListener::accept(&self.listener) => {
                    let (stream, peer) = accepted?;
                    self.start_handshake(stream, peer);
                }
                Some(ended) = self.handshakes.join_next() => {
                    if let Ok(Some((stream, peer))) = ended {
                        self.peer = Peer::Address(peer);
                        return Ok(stream);
                    }
                }
            }
        }
    }
}

//! The TLS configuration, which selects certificates by server name.

use std::fmt;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::routing::snapshot::Snapshot;

pub(crate) const ALPN_HTTP2: &[u8] = b"h2";
pub(crate) const ALPN_ACME: &[u8] = b"acme-tls/1";

pub(crate) fn acceptor(
    snapshot: watch::Receiver<Arc<Snapshot>>,
) -> Result<TlsAcceptor, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(Resolver(snapshot)));
    let protocols = [ALPN_HTTP2, b"http/1.1", b"http/1.0", ALPN_ACME];
    config.alpn_protocols = protocols.map(Vec::from).into();
    // Tickets resume sessions without a cache that the threads would share.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(Arc::new(config).into())
}

struct Resolver(watch::Receiver<Arc<Snapshot>>);

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let snapshot = self.0.borrow().clone();
        let is_challenge = hello.alpn().is_some_and(|offered| offered.eq([ALPN_ACME]));
        let certificates = if is_challenge {
            &snapshot.alpn_challenges
        } else {
            &snapshot.certificates
        };
        certificates.find(hello.server_name()?.trim_end_matches('.'))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

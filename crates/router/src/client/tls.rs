//! The TLS configuration, which selects certificates by server name.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs::{Ticketer, default_provider};
use rustls::pki_types::PrivatePkcs8KeyDer;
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
        .with_cert_resolver(Arc::new(Resolver {
            snapshot,
            self_signed: Arc::new(self_signed()?),
        }));
    let protocols = [ALPN_HTTP2, b"http/1.1", b"http/1.0", ALPN_ACME];
    config.alpn_protocols = protocols.map(Vec::from).into();
    // Tickets resume sessions without a cache that the threads would share.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.ticketer = Ticketer::new()?;
    config.send_tls13_tickets = 1;
    Ok(Arc::new(config).into())
}

/// Creates a certificate that is valid for no name. Load balancers and CDNs that do not verify
/// their origin accept it, so a challenge that they redirect to HTTPS reaches the router.
fn self_signed() -> Result<CertifiedKey, rustls::Error> {
    let failed = |error: rcgen::Error| rustls::Error::General(error.to_string());
    let key = rcgen::KeyPair::generate().map_err(failed)?;
    let mut params = rcgen::CertificateParams::default();
    params
        .distinguished_name
        .push(rcgen::DnType::CommonName, "Shoal default certificate");
    let certificate = params.self_signed(&key).map_err(failed)?;

    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let key = default_provider()
        .key_provider
        .load_private_key(key.into())?;
    Ok(CertifiedKey::new(vec![certificate.der().clone()], key))
}

#[derive(derive_more::Debug)]
#[debug("Resolver")]
struct Resolver {
    snapshot: watch::Receiver<Arc<Snapshot>>,
    self_signed: Arc<CertifiedKey>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let snapshot = self.snapshot.borrow().clone();
        let name = hello.server_name().map(|name| name.trim_end_matches('.'));
        if hello.alpn().is_some_and(|offered| offered.eq([ALPN_ACME])) {
            return snapshot.alpn_challenges.find(name?);
        }

        // After a reboot, visitors should try again, not be asked to accept a wrong certificate.
        if snapshot.listener.lacks_keys {
            return None;
        }
        name.and_then(|name| snapshot.certificates.find(name))
            .or_else(|| snapshot.certificates.fallback())
            .or_else(|| Some(self.self_signed.clone()))
    }
}

//! TLS for `--api-addr`. A manager issues its own certificates with the cluster's API authority.
//!
//! The certificate is for the name that the client asks for, or else for the address that it connected to. So no names need to
//! be configured. The private keys never leave the manager's memory.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use shoal_engine::clock::now;
use shoal_engine_api::swarm::Membership;
use shoal_manager::access::issue_api_certificate;
use shoal_types::{Timestamp, object};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tracing::debug;

use crate::api_tls::TlsListener;

/// The maximum number of cached certificates. Clients choose the names.
const MAX_CERTIFICATES: usize = 64;
const RENEW_AFTER: Duration = Duration::from_hours(24);

/// Adds TLS to `listener`. Handshakes fail while the node is not a manager, or the cluster has never had a token.
pub(crate) fn with_tls(
    listener: TcpListener,
    membership: Arc<dyn Membership>,
) -> Result<TlsListener> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let certificates = Arc::new(Certificates {
        membership,
        provider: provider.clone(),
        cache: Mutex::default(),
    });
    let resolver = move |local| {
        let certificates = certificates.clone();
        Arc::new(Resolver {
            certificates,
            local,
        })
    };
    let unknown = IpAddr::from(Ipv4Addr::UNSPECIFIED);
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_cert_resolver(resolver(unknown));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let acceptor = move |stream: &TcpStream| {
        let local = stream.local_addr();
        let mut config = config.clone();
        config.cert_resolver = resolver(local.map_or(unknown, |local| local.ip().to_canonical()));
        TlsAcceptor::from(Arc::new(config))
    };
    Ok(TlsListener::with_acceptor(listener, Box::new(acceptor)))
}

struct Certificates {
    membership: Arc<dyn Membership>,
    provider: Arc<CryptoProvider>,
    cache: Mutex<HashMap<String, Cached>>,
}

struct Cached {
    /// The certificate of the authority, which changes if the node joins another cluster.
    authority: String,
    issued_at: Timestamp,
    key: Arc<CertifiedKey>,
}

impl Certificates {
    fn get(&self, host: &str) -> Result<Arc<CertifiedKey>> {
        let control = self.membership.control();
        let state = control.context("this node is not a manager")?.local_state();
        let authority = state
            .cluster()
            .and_then(|c| c.extensions.api_authority.as_ref());
        let authority = authority.context("the cluster has no tokens")?;
        let (mut cache, now) = (self.cache.lock(), now());
        if let Some(cached) = cache.get(host)
            && cached.authority == authority.chain
            && (cached.issued_at..cached.issued_at.after(RENEW_AFTER)).contains(&now)
        {
            return Ok(cached.key.clone());
        }
        let key = Arc::new(self.issue(authority, host, now)?);
        if cache.len() >= MAX_CERTIFICATES {
            cache.clear();
        }
        let cached = Cached {
            authority: authority.chain.clone(),
            issued_at: now,
            key: key.clone(),
        };
        cache.insert(host.to_owned(), cached);
        Ok(key)
    }

    fn issue(
        &self,
        authority: &object::CertifiedKey,
        host: &str,
        now: Timestamp,
    ) -> Result<CertifiedKey> {
        let leaf = issue_api_certificate(authority, host, now)?;
        // The chain includes the root, because a token has only its digest.
        let chain = vec![
            CertificateDer::from_pem_slice(leaf.chain.as_bytes())?,
            CertificateDer::from_pem_slice(authority.chain.as_bytes())?,
        ];
        // The parser's error is dropped, because it may quote a line of the key.
        let key = PrivateKeyDer::from_pem_slice(leaf.key.0.as_bytes()).ok();
        let key = key.context("failed to read the new private key")?;
        Ok(CertifiedKey::from_der(chain, key, &self.provider)?)
    }
}

/// Selects the certificate for one connection.
#[derive(derive_more::Debug)]
#[debug("Resolver")]
struct Resolver {
    certificates: Arc<Certificates>,
    local: IpAddr,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name();
        let host = name.map_or_else(|| self.local.to_string(), str::to_owned);
        let found = self.certificates.get(&host);
        if let Err(error) = &found {
            debug!(%error, "failed to select a certificate for an API client");
        }
        found.ok()
    }
}

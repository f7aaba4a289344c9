//! The certificates of a table, by server name.

use std::sync::{Arc, OnceLock};

use foldhash::HashMap;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use crate::table::Certificate;

#[derive(Debug, thiserror::Error)]
enum LoadError {
    // The parser's message may quote a line of the key.
    #[error("the chain or the key is not valid PEM")]
    Pem,
    #[error(transparent)]
    Key(#[from] rustls::Error),
}

impl From<pem::Error> for LoadError {
    fn from(_: pem::Error) -> Self {
        Self::Pem
    }
}

/// A certificate that is parsed at its first handshake, which keeps table swaps fast.
struct Entry {
    source: Certificate,
    loaded: OnceLock<Option<Arc<CertifiedKey>>>,
}

#[derive(Default)]
pub(crate) struct Certificates(HashMap<String, Arc<Entry>>);

impl Certificates {
    /// Indexes `certificates`, and reuses the unchanged entries of `previous`.
    pub(crate) fn new(certificates: Vec<Certificate>, previous: &Self) -> Self {
        let entries = certificates.into_iter().map(|source| {
            let host = source.host.clone();
            let entry = match previous.0.get(&host) {
                Some(entry) if entry.source == source => entry.clone(),
                _ => Arc::new(Entry {
                    source,
                    loaded: OnceLock::new(),
                }),
            };
            (host, entry)
        });
        Self(entries.collect())
    }

    /// Returns the certificate for a lowercase server name, or else its parent's wildcard.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        self.get(name)
            .or_else(|| self.get(&format!("*.{}", name.split_once('.')?.1)))
    }

    /// Returns the certificate for clients that send no server name, or an unknown one.
    pub(crate) fn fallback(&self) -> Option<Arc<CertifiedKey>> {
        self.get("*")
    }

    fn get(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let entry = self.0.get(host)?;
        let loaded = entry.loaded.get_or_init(|| {
            load(&entry.source)
                .inspect_err(|error| tracing::warn!(host, %error, "failed to load a certificate"))
                .ok()
        });
        loaded.clone()
    }
}

fn load(source: &Certificate) -> Result<Arc<CertifiedKey>, LoadError> {
    let chain = CertificateDer::pem_slice_iter(source.chain.0.as_bytes());
    let chain = chain.collect::<Result<Vec<_>, _>>()?;
    if chain.is_empty() {
        return Err(LoadError::Pem);
    }
    let key = PrivateKeyDer::from_pem_slice(source.key.0.as_bytes())?;
    let key = default_provider().key_provider.load_private_key(key)?;
    // `CertifiedKey::from_der` would reject the critical extension of a TLS-ALPN-01 certificate.
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

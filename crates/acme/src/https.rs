//! The HTTPS client for the CA and for DNS providers.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use tokio::sync::OnceCell;

use crate::{AcmeError, BoxFuture};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE: usize = 256 << 10;

type Sent = Result<Response<Bytes>, AcmeError>;

/// An HTTPS client. Clones share their connections.
#[derive(Clone)]
pub struct Https(Arc<dyn Fn(Request<Bytes>) -> BoxFuture<'static, Sent> + Send + Sync>);

impl Https {
    /// Returns a client that trusts the system's roots and the PEM certificates in `roots`. It reads them at its first
    /// request.
    pub fn new(roots: &str) -> Self {
        let shared = Arc::new((roots.to_owned(), OnceCell::new()));
        Self(Arc::new(move |request| {
            let shared = shared.clone();
            Box::pin(async move {
                let (roots, client) = &*shared;
                let client = client.get_or_try_init(|| async { build(roots) }).await;
                let client = client.map_err(|e| AcmeError::failed_to("load the TLS roots", &e))?;
                send(client, request).await
            })
        }))
    }

    /// Returns a client that calls `respond` instead of opening a connection.
    #[cfg(test)]
    pub(crate) fn mock(
        respond: impl Fn(Request<Bytes>) -> Response<Bytes> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |request| {
            Box::pin(std::future::ready(Ok(respond(request))))
        }))
    }

    pub(crate) fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Sent> {
        (self.0)(request)
    }
}

/// Returns whether `pem` holds at least one root certificate, and no other section such as a private key.
pub fn check_roots(pem: &str) -> bool {
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    let (valid, _) = rustls::RootCertStore::empty().add_parsable_certificates(certificates);
    valid > 0 && valid == pem.matches("-----BEGIN ").count()
}

/// Returns whether `text` is an HTTPS URL without credentials.
pub fn is_https_url(text: &str) -> bool {
    let is_plain = |url: reqwest::Url| {
        url.scheme() == "https" && url.username().is_empty() && url.password().is_none()
    };
    // The ACME client panics if its directory is not a valid `Uri`.
    let has_host = text
        .parse::<http::Uri>()
        .is_ok_and(|uri| uri.host().is_some());
    has_host && text.parse().is_ok_and(is_plain)
}

fn build(roots: &str) -> reqwest::Result<reqwest::Client> {
    shoal_http::client()
        .tls_certs_merge(reqwest::Certificate::from_pem_bundle(roots.as_bytes())?)
        .https_only(true)
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .build()
}

async fn send(client: &reqwest::Client, request: Request<Bytes>) -> Sent {
    let action = format!("reach {}", request.uri().host().unwrap_or_default());
    let failed = |error: reqwest::Error| {
        // The outer errors only say that a request failed.
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |e| e.source());
        AcmeError::failed_to(&action, causes.last().unwrap_or(&error))
    };
    let request = request.try_into().map_err(failed)?;
    let mut received = client.execute(request).await.map_err(failed)?;
    let mut body = Vec::new();
    while let Some(chunk) = received.chunk().await.map_err(failed)? {
        if body.len() + chunk.len() > MAX_RESPONSE {
            let message = format!("failed to {action}: the response exceeds {MAX_RESPONSE} bytes");
            return Err(AcmeError::unavailable(&message));
        }
        body.extend_from_slice(&chunk);
    }
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = received.status();
    *response.headers_mut() = std::mem::take(received.headers_mut());
    Ok(response)
}

#[cfg(test)]
mod tests {
    use shoal_types::Timestamp;

    use super::*;

    #[test]
    fn roots_must_be_certificates_only() {
        let root = crate::local::create_root("c", Timestamp::EPOCH).unwrap();
        assert!(check_roots(&root.chain));
        for pem in ["", "text", &root.key.0, &(root.chain.clone() + &root.key.0)] {
            assert!(!check_roots(pem));
        }
    }

    #[test]
    fn a_directory_must_be_https_without_credentials() {
        assert!(is_https_url("https://ca.test:14000/dir"));
        for url in [
            "",
            "ca.test",
            "http://ca.test",
            "https://a:b@ca.test",
            "https://ca.test/a b",
        ] {
            assert!(!is_https_url(url), "{url}");
        }
    }
}

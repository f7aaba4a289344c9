//! The certificates that the managers obtain for the hosts of routes.

use serde::{Deserialize, Serialize};

use crate::{Timestamp, Version};

/// The domains whose certificates come from the cluster's local CA. No public CA issues certificates for them.
pub const LOCAL_DOMAINS: [&str; 4] = ["test", "internal", "localhost", "home.arpa"];

/// Returns whether the lowercase name `host` is in one of the [`LOCAL_DOMAINS`].
pub fn is_local_host(host: &str) -> bool {
    let mut prefixes = LOCAL_DOMAINS.iter().filter_map(|d| host.strip_suffix(d));
    prefixes.any(|prefix| prefix.is_empty() || prefix.ends_with('.'))
}

/// Text that `Debug` does not print, such as a private key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[debug("Sensitive(..)")]
pub struct Sensitive(pub String);

/// A certificate chain, leaf first, and the leaf's private key. Both are PEM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedKey {
    pub chain: String,
    pub key: Sensitive,
}

/// The body of a [`Certificate`](super::Certificate). The object's name is the host name or wildcard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateState {
    pub issued: Option<IssuedCertificate>,
    /// The open ACME order. A new leader resumes it.
    pub order: Option<CertificateOrder>,
    /// The last failed order since a certificate was issued.
    pub failure: Option<OrderFailure>,
    /// The reason why no order can proceed, such as a wrong DNS record or an unreachable CA. Empty if there is none.
    pub obstacle: String,
}

impl CertificateState {
    /// Returns the reason why the certificate has not been issued or renewed, if an attempt has failed.
    pub fn error(&self) -> Option<&str> {
        let failure = self.failure.as_ref().map(|failure| &*failure.message);
        Some(&*self.obstacle).filter(|o| !o.is_empty()).or(failure)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    pub certified: CertifiedKey,
    /// The ACME directory of the CA; `None` for the local CA.
    pub directory: Option<String>,
    pub not_after: Timestamp,
    pub renew_at: Timestamp,
}

/// An ACME order for one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateOrder {
    pub url: String,
    /// The URL of the account that owns the order.
    pub account: String,
    /// The private key of the requested certificate, in PEM.
    pub key: Sensitive,
    /// `None` if the CA has already authorized the name.
    pub challenge: Option<AcmeChallenge>,
    /// Whether the name led to a router when the order was created.
    pub was_reachable: bool,
    pub created_at: Timestamp,
}

/// The response to an ACME challenge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AcmeChallenge {
    /// HTTP-01: routers serve `response` at `/.well-known/acme-challenge/TOKEN`.
    Http { token: String, response: String },
    /// TLS-ALPN-01: routers present this certificate to clients that offer `acme-tls/1`.
    TlsAlpn(CertifiedKey),
    /// DNS-01: the leader publishes `value` in a TXT record.
    Dns { value: String },
}

/// A failed order, and the backoff that follows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    /// The number of consecutive failures.
    pub count: u32,
    pub message: String,
    pub retry_at: Timestamp,
    /// The directory of the CA, if the CA set `retry_at`. Only a change of the CA shortens such a delay.
    pub limited_by: Option<String>,
    /// Whether the failed challenge was HTTP-01.
    pub was_http: bool,
    /// See [`CertificateOrder::was_reachable`].
    pub was_reachable: bool,
    /// The cluster's version at the time. An update of the settings ends the backoff.
    pub cluster_version: Version,
}

/// The TLS data that routers need for one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostTls {
    pub certificate: Option<CertifiedKey>,
    /// Never [`AcmeChallenge::Dns`].
    pub challenge: Option<AcmeChallenge>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_domains_match_whole_labels() {
        for host in ["a.test", "*.a.internal", "localhost", "nas.home.arpa"] {
            assert!(is_local_host(host), "{host}");
        }
        for host in ["a.contest", "test.example.com", "myhome.arpa"] {
            assert!(!is_local_host(host), "{host}");
        }
    }

    #[test]
    fn debug_output_hides_the_key() {
        let key = Sensitive("private".to_owned());
        let chain = String::new();
        assert!(!format!("{:?}", CertifiedKey { chain, key }).contains("private"));
    }
}

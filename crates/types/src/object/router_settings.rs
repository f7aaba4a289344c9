//! The cluster's settings and keys for the router.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::certificate::{CertifiedKey, Sensitive};

/// The router settings that users change. Credentials are in secrets, which the settings name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterSettings {
    /// Placement constraints that select the router nodes. An empty list selects all nodes.
    pub constraints: Vec<String>,
    /// Whether Traefik's labels define routes.
    pub traefik_labels: bool,
    /// The addresses and CIDR ranges of peers that may send `X-Forwarded-*` and PROXY protocol headers.
    pub trusted_proxies: Vec<String>,
    pub access_log: bool,
    pub acme: AcmeSettings,
}

/// The router settings for load balancers. An empty string or `None` selects the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ListenerSettings {
    /// The path at which routers answer health checks, for any host.
    pub health_path: String,
    /// The name of the secret with the certificate for server names that have no other.
    pub default_cert: String,
    /// How long a connection without requests stays open.
    pub idle_timeout: Option<Duration>,
    /// The timeout for the TLS handshake and for a request head.
    pub header_timeout: Option<Duration>,
    /// How long a client may pause while it sends or receives a body.
    pub stall_timeout: Option<Duration>,
    /// How long a request waits for a ready task.
    pub hold_timeout: Option<Duration>,
}

/// The settings for certificates from an ACME CA. An empty string means that a setting is not set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeSettings {
    /// See [`Self::directory_url`].
    pub directory: String,
    /// Additional root certificates for HTTPS connections to the CA, in PEM.
    pub roots: String,
    /// The contact address of the account.
    pub email: String,
    /// The key ID for external account binding (EAB).
    pub eab_key_id: String,
    /// The name of the secret that holds the EAB key, in base64url.
    pub eab_secret: String,
    /// The DNS provider for DNS-01 challenges, as `PROVIDER,OPTION=VALUE,...`.
    pub dns: String,
    /// The DNS server for the checks before an order, as `ADDRESS[:PORT]`. The default is the leader's resolver.
    pub resolver: String,
}

impl AcmeSettings {
    /// Returns the URL of the CA's directory. The default is Let's Encrypt.
    pub fn directory_url(&self) -> &str {
        match &*self.directory {
            "" => "https://acme-v02.api.letsencrypt.org/directory",
            url => url,
        }
    }
}

/// The keys that the leader creates at their first use. They never leave the managers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterKeys {
    /// The root that signs the certificates of local names.
    pub local_ca: Option<CertifiedKey>,
    pub account: Option<AcmeAccount>,
}

/// An account at an ACME CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeAccount {
    pub directory: String,
    pub url: String,
    /// The contact address that the CA has.
    pub email: String,
    /// The EAB key ID at the registration; `None` if an older release stored the account.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eab_key_id: Option<String>,
    /// PKCS #8, in base64.
    pub key: Sensitive,
}

//! Registry errors, in Docker's wording where it has one (moby `daemon/internal/distribution`).

use std::path::PathBuf;

use http::{Method, StatusCode};
use reqwest::Url;
use rustls::{CertificateError, InvalidMessage};
use serde::Deserialize;

use super::manifest::ManifestError;
use crate::{digest::Digest, document::DocumentError, reference::ParseReferenceError};

/// A registry request failed.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    #[error(
        "{action} access denied for {repository}, repository does not exist or may require 'docker login': {cause}"
    )]
    Denied {
        /// `pull` or `push`.
        action: &'static str,
        repository: String,
        cause: String,
    },
    #[error("{url}: unauthorized: {cause}")]
    Unauthorized { url: String, cause: String },
    #[error("manifest for {reference} not found: {cause}")]
    ManifestUnknown { reference: String, cause: String },
    #[error("repository {repository} not found: {cause}")]
    NameUnknown { repository: String, cause: String },
    #[error("{url}: blob {digest} not found")]
    BlobUnknown { url: String, digest: Digest },
    #[error("toomanyrequests: {}", .cause.trim_start_matches("toomanyrequests: "))]
    TooManyRequests { cause: String },
    #[error("{url}: unexpected status {status}: {cause}")]
    Status {
        url: String,
        status: StatusCode,
        cause: String,
    },
    #[error(transparent)]
    Connection(ConnectionError),
    /// An insecure registry failed over both protocols.
    #[error("{https}; and without TLS: {http}")]
    BothSchemes { https: Box<Self>, http: Box<Self> },
    /// The connection broke repeatedly.
    #[error("{url}: transfer interrupted after {received} of {size} bytes")]
    Interrupted {
        url: String,
        received: u64,
        size: u64,
    },
    #[error(
        "{url}: the layer is damaged in the registry: it has {received} of {size} bytes; push the image again"
    )]
    Truncated {
        url: String,
        received: u64,
        size: u64,
    },
    /// The response is unusable, for the given reason.
    #[error("{0}: {1}")]
    Response(String, &'static str),
    #[error("{url}: token server {realm:?} must use https")]
    InsecureRealm { url: String, realm: String },
    /// The message is Docker's.
    #[error("filesystem layer verification failed for digest {expected}: content is {actual}")]
    WrongContent { expected: Digest, actual: Digest },
    #[error("manifest verification failed for digest {expected}: content is {actual}")]
    WrongManifest { expected: Digest, actual: Digest },
    #[error("{url}: the response has more than {limit} bytes")]
    TooLarge { url: String, limit: u64 },
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    #[error(transparent)]
    Config(#[from] RegistryConfigError),
    #[error("failed to create the built-in image")]
    Builtin(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The registry accepted an upload, but reported a different digest for it.
    #[error("{url}: the registry stored {actual} instead of {expected}")]
    Stored {
        url: String,
        expected: Digest,
        actual: String,
    },
    #[error("failed to store the download from {url}")]
    Disk {
        url: String,
        #[source]
        source: std::io::Error,
    },
}

impl RegistryError {
    /// Whether no response was received.
    pub(super) fn is_connection(&self) -> bool {
        matches!(self, Self::Connection(_))
    }

    /// Combines the HTTPS failure (`self`) with the failure of the plain HTTP attempt after it. A
    /// response from the registry replaces the HTTPS failure, but a TLS server also responds to a
    /// plain request, with status 400.
    pub(super) fn then_without_tls(self, http: Self) -> Self {
        let is_plain_server = matches!(&self, Self::Connection(ConnectionError { failure, .. }) if matches!(
            root_cause(failure).downcast_ref::<rustls::Error>(),
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType))
        ));
        let is_answer = match &http {
            Self::Status { status, .. } => *status != StatusCode::BAD_REQUEST,
            http => !http.is_connection(),
        };
        if is_plain_server || is_answer {
            return http;
        }
        Self::BothSchemes {
            https: Box::new(self),
            http: Box::new(http),
        }
    }

    /// Whether the connection could not be established.
    pub(super) fn never_connected(&self) -> bool {
        matches!(self, Self::Connection(ConnectionError { failure, .. }) if failure.is_connect() || failure.is_builder())
    }

    /// Returns the message for a client that contacts the registry itself. `how_to_allow` replaces the advice to
    /// start the daemon with `--insecure-registry`.
    pub fn client_message(&self, how_to_allow: &str) -> Option<String> {
        match self {
            Self::Connection(error) => Some(error.message(Some(how_to_allow))),
            _ => None,
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_outage(&self) -> bool {
        match self {
            Self::Status { status, .. } => status.is_server_error(),
            Self::Connection(_)
            | Self::BothSchemes { .. }
            | Self::Interrupted { .. }
            | Self::TooManyRequests { .. } => true,
            _ => false,
        }
    }

    /// Whether the object does not exist or is inaccessible to this user: HTTP 404 in Docker's API.
    pub fn is_not_found(&self) -> bool {
        matches!(
            self,
            Self::Denied { .. } | Self::ManifestUnknown { .. } | Self::NameUnknown { .. }
        )
    }
}

/// A request got no response.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message(None))]
pub struct ConnectionError {
    pub(super) method: Method,
    pub(super) url: String,
    /// The proxy through which the connection could not be established.
    pub(super) proxy: Option<String>,
    pub(super) failure: reqwest::Error,
}

impl ConnectionError {
    /// Describes the failure by its root cause, without the layers of the HTTP client.
    fn message(&self, how_to_allow: Option<&str>) -> String {
        let (url, cause) = (&self.url, root_cause(&self.failure));
        let host = url.split('/').nth(2).unwrap_or("HOST");
        let tls = cause
            .downcast_ref()
            .and_then(|tls| tls_message(tls, host, how_to_allow));
        let cause = tls.unwrap_or_else(|| cause.to_string());
        // Users search for Go's term `proxyconnect`.
        let through = self.proxy.as_ref().map_or_else(String::new, |proxy| {
            format!("proxyconnect: failed to connect through the proxy {proxy}: ")
        });
        // Plain HTTP is the last attempt, so the hint appears once.
        let is_local = url.starts_with("http:")
            && (host.split(':').next() == Some("localhost")
                || host.starts_with("127.")
                || host.starts_with("[::1]"));
        let hint = if is_local && self.failure.is_connect() && shoal_process::is_rootless() {
            "; a rootless daemon cannot reach the host's localhost: use the host's network address, or run the registry in a container with a published port"
        } else {
            ""
        };
        format!("{} {url:?}: {through}{cause}{hint}", title(&self.method))
    }
}

fn root_cause(error: &reqwest::Error) -> &(dyn std::error::Error + 'static) {
    let mut cause: &(dyn std::error::Error + 'static) = error;
    // `io::Error::source` skips the wrapped error and returns that error's source.
    while let Some(inner) = held(cause).or_else(|| cause.source()) {
        cause = inner;
    }
    cause
}

fn held<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> Option<&'a (dyn std::error::Error + 'static)> {
    Some(error.downcast_ref::<std::io::Error>()?.get_ref()?)
}

/// Describes a TLS error. The message begins with Go's wording, which users search for.
fn tls_message(error: &rustls::Error, host: &str, how_to_allow: Option<&str>) -> Option<String> {
    let for_daemon = format!("start the daemon with --insecure-registry {host}");
    let allow = how_to_allow.unwrap_or(&for_daemon);
    Some(match error {
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!(
                "http: server gave HTTP response to HTTPS client; to connect without TLS, {allow}"
            )
        }
        rustls::Error::InvalidCertificate(problem) => {
            let problem = match problem {
                CertificateError::UnknownIssuer => {
                    "x509: certificate signed by unknown authority".to_owned()
                }
                _ => error.to_string(),
            };
            format!(
                "{problem}; put the CA certificate in /etc/docker/certs.d/{host}/ca.crt, or {allow}"
            )
        }
        _ => return None,
    })
}

/// Formats a method as Go does before a URL, such as `Get`.
fn title(method: &Method) -> String {
    let (first, rest) = method.as_str().split_at(1);
    format!("{first}{}", rest.to_lowercase())
}

/// The settings are invalid.
#[derive(Debug, thiserror::Error)]
pub enum RegistryConfigError {
    #[error("invalid mirror {0:?}: expected http[s]://host[:port][/path]")]
    Mirror(String),
    #[error("invalid insecure registry {0:?}: expected host, host:port or address/bits")]
    Insecure(String),
    /// The message is Docker's.
    #[error(
        "missing key {} for client certificate {}: CA certificates must use the extension .crt",
        .certificate.with_extension("key").display(), .certificate.display()
    )]
    MissingKey { certificate: PathBuf },
    #[error("failed to read {}", .path.display())]
    Pem {
        path: PathBuf,
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    #[error("failed to set up TLS")]
    Tls(#[source] rustls::Error),
    #[error("failed to set up the HTTP client")]
    Client(#[source] reqwest::Error),
}

/// A name could not be looked up in its registry.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    #[error(transparent)]
    Reference(#[from] ParseReferenceError),
    #[error("{0:?} is not a registry address: expected a host name with a dot or a port")]
    Server(String),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("failed to read the image configuration from the registry")]
    Document(#[from] DocumentError),
}

/// The body of an error response (distribution-spec, "Error Codes").
#[derive(Deserialize, Default)]
pub(super) struct ErrorBody {
    #[serde(default)]
    errors: Vec<ErrorItem>,
}

#[derive(Deserialize)]
struct ErrorItem {
    #[serde(default)]
    code: String,
    #[serde(default)]
    message: String,
}

impl ErrorBody {
    pub(super) fn parse(body: &[u8]) -> Self {
        shoal_go_json::from_slice(body).unwrap_or_default()
    }

    pub(super) fn code(&self) -> &str {
        self.errors.first().map_or("", |error| error.code.as_str())
    }

    /// Returns text such as `manifest unknown: manifest unknown`, or `fallback` if the body lists
    /// no error.
    pub(super) fn text(&self, fallback: &str) -> String {
        match self.errors.first() {
            Some(error) => {
                let code = error.code.to_lowercase().replace('_', " ");
                if error.message.is_empty() {
                    code
                } else {
                    format!("{code}: {}", error.message)
                }
            }
            None => fallback.to_owned(),
        }
    }
}

/// Formats a URL without its potentially secret parts: storage URLs often have signed queries.
pub(super) fn shown(url: &Url) -> String {
    format!("{}{}", url.origin().ascii_serialization(), url.path())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[tokio::test]
    async fn the_insecure_registry_flag_is_suggested_when_a_registry_lacks_tls() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let host = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut client, _) = listener.accept().unwrap();
            client
                .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                .unwrap();
            let _ = client.read_to_end(&mut Vec::new());
        });
        let tls = crate::tls::config(Some(crate::tls::Roots::default()), None).unwrap();
        let client = reqwest::Client::builder()
            .no_proxy()
            .use_preconfigured_tls(tls);
        let url = format!("https://{host}/v2/");
        let asked = client.build().unwrap().get(&url);
        let error = RegistryError::Connection(ConnectionError {
            method: Method::GET,
            failure: asked.send().await.unwrap_err(),
            url,
            proxy: None,
        });
        let for_client = error.client_message("add --insecure").unwrap();
        assert!(for_client.ends_with(", add --insecure"), "{for_client}");
        let said = error.to_string();
        assert!(
            said.contains("/v2/\": http: server gave HTTP response"),
            "{said}"
        );
        assert!(
            said.ends_with(&format!("--insecure-registry {host}")),
            "{said}"
        );
    }
}

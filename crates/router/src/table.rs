//! The router's configuration. It names hosts and addresses, and knows no service or task.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// The complete configuration. A new table replaces the previous one without closing connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Table {
    /// Routes with the same host and path share the requests by weight.
    pub routes: Vec<Route>,
    pub certificates: Vec<Certificate>,
    pub challenges: Vec<Challenge>,
    /// Peers that may send `X-Forwarded-*` headers and a PROXY protocol header.
    pub trusted_proxies: Vec<Cidr>,
    /// Whether each request is written to the access log.
    pub access_log: bool,
    /// The key that signs sticky cookies. All routers of a cluster use the same key.
    pub cookie_key: Secret,
    pub listener: Listener,
    /// HTML for the router's own responses, by route ID and then by a name: `maintenance`, a
    /// status, `4xx` or `5xx`.
    pub pages: BTreeMap<String, BTreeMap<String, String>>,
}

/// The settings that apply to a connection or request before a route is chosen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Listener {
    /// The path at which the router answers health checks, unless it is empty.
    pub health_path: String,
    /// The table lacks keys that its routes need, so health checks and TLS handshakes fail.
    pub lacks_keys: bool,
    /// The router identifies itself to a path that ends with this token, unless it is empty.
    pub check_token: String,
    /// This and the following timeouts replace those of the same name in [`crate::Limits`].
    pub idle: Option<Duration>,
    pub head: Option<Duration>,
    pub stall: Option<Duration>,
    pub hold: Option<Duration>,
}

/// A host and path prefix, with its options and backends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// Identifies the route's owner in [`Status::wanted`]. Several routes may have the same ID.
    pub id: String,
    /// A lowercase host name. `*.example.com` matches all names below `example.com`,
    /// and `*` matches the hosts that have no other route.
    pub host: String,
    /// A prefix of whole path segments. An empty path and `/` match all paths.
    pub path: String,
    /// Whether plain HTTP is redirected to HTTPS.
    pub https: bool,
    /// Whether `path` is removed from the forwarded path.
    pub strip: bool,
    /// Whether the backends speak HTTP/2 without TLS.
    pub h2c: bool,
    /// Whether a cookie keeps a client on one backend.
    pub sticky: bool,
    /// The share of the requests among the routes with this host and path. The default is 1.
    pub weight: Option<u32>,
    /// A host or URL. Requests are redirected to it, with the rest of their path and their query.
    pub redirect: Option<String>,
    /// An htpasswd file with bcrypt hashes. A file without a valid line admits nobody.
    pub auth: Option<Secret>,
    /// The clients that may use the route. An empty list admits all clients.
    pub allow: Vec<Cidr>,
    /// The largest request body in bytes.
    pub max_body: Option<u64>,
    /// How long a backend may take to start its response. The default is 60 seconds.
    pub timeout: Option<Duration>,
    /// The backends that are ready. While there are none, requests are held.
    pub backends: Vec<Backend>,
    /// Whether responses are compressed with gzip or zstd.
    pub compress: bool,
    /// Response headers that replace those of the backend. An empty value only removes them.
    pub headers: Vec<(String, String)>,
    /// The value of `Strict-Transport-Security` in responses to HTTPS requests.
    pub hsts: Option<String>,
    /// Whether `Authorization` is removed from forwarded requests.
    pub hide_password: bool,
    /// The host that the backends of a route with a login see. Their redirects stay on `host`.
    pub stands_for: Option<String>,
    /// If set, this check replaces `auth`.
    pub forward_auth: Option<ForwardAuth>,
    pub rate: Option<Rate>,
    pub maintenance: Option<Maintenance>,
}

/// Answers a route's requests with the maintenance page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// Plain text for the page, or empty.
    pub message: String,
    /// The clients that still reach the backends.
    pub allow: Vec<Cidr>,
}

/// A server that admits a request by answering its head with a 2xx status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardAuth {
    /// The server's ID, protocol, timeout and backends. With `None`, nobody is admitted.
    pub service: Option<Box<Route>>,
    /// The path and query to request.
    pub path: String,
    /// The headers of the answer that replace those of the request.
    pub headers: Vec<String>,
    /// The names of the cookies that the client receives from an approval. Empty for all.
    /// With `None`, it receives none.
    #[serde(default)]
    pub cookies: Option<Vec<String>>,
    /// The path and query to request after status 401. `{url}` stands for the client's URL.
    #[serde(default)]
    pub page: Option<String>,
}

/// A limit on the requests of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Rate {
    /// The average time between two requests.
    pub interval: Duration,
    /// The most requests at once.
    pub burst: u32,
}

/// A server that receives requests.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Backend {
    /// Identifies the backend in [`Status::busy`] and in sticky cookies.
    pub id: String,
    pub address: SocketAddr,
    /// Set if the backend speaks TLS: the server name to send, unless it is a wildcard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<String>,
}

/// The certificate for one host name or wildcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The lowercase server name that selects this certificate, such as `*.example.com`.
    /// The default certificate has the name `*`.
    pub host: String,
    /// The certificate chain in PEM, leaf first. Sections of other types are ignored.
    pub chain: Secret,
    /// The private key in PEM. Sections of other types are ignored.
    pub key: Secret,
}

/// The response to an ACME challenge.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Challenge {
    /// HTTP-01: `response` is served at `/.well-known/acme-challenge/TOKEN` on `host`.
    Http {
        host: String,
        token: String,
        response: String,
    },
    /// TLS-ALPN-01: the certificate is presented to clients that offer only `acme-tls/1`.
    TlsAlpn(Certificate),
}

/// A range of IP addresses. It is not an [`IpNet`], because a router of another release reads
/// these fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cidr {
    pub address: IpAddr,
    pub prefix: u8,
}

impl Cidr {
    /// Returns whether the range contains `address`. IPv4-mapped addresses count as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        IpNet::new(self.address, self.prefix).is_ok_and(|net| net.contains(&address))
    }
}

/// Text that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Debug)]
#[serde(transparent)]
#[debug("<secret>")]
pub struct Secret(pub String);

/// The state that a router reports to its owner. All lists are sorted and have no duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The IDs of backends that left the table and still have open requests.
    /// WebSockets and event streams do not count.
    pub busy: Vec<String>,
    /// The IDs of routes that hold requests because they have no backend.
    pub wanted: Vec<String>,
    /// The IDs of backends that answer neither requests nor pings.
    pub silent: Vec<String>,
}

//! Routes, which send the HTTP requests for a host and path to the tasks of a service.

mod parse;
mod proxy;
#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::cidr::Cidr;

pub use parse::RouteError;
pub use proxy::{ForwardAuth, ProxyOptions, Rate};

/// A parsed route label: `shoal.route[.NAME]=[http://]HOST[/PATH]:PORT[,OPTION…]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[allow(clippy::struct_excessive_bools, reason = "independent options")]
pub struct Route {
    /// The label's suffix, which is unique in the service. It is empty for the label `shoal.route`.
    pub name: String,
    /// A lowercase host name. `*.example.com` matches all names below `example.com`.
    pub host: String,
    /// A prefix of whole path segments, without a trailing slash. An empty path matches all paths.
    pub path: String,
    /// The port in the container. It is 0 if the route redirects.
    pub port: u16,
    /// The route has a certificate, and plain HTTP is redirected to HTTPS.
    pub https: bool,
    /// `path` is removed from the forwarded path.
    pub strip: bool,
    /// The tasks speak HTTP/2 without TLS.
    pub h2c: bool,
    /// A cookie keeps each client on one task.
    pub sticky: bool,
    /// The share of the requests among the services with this host and path.
    pub weight: Option<u32>,
    /// The host or URL that requests are redirected to.
    pub redirect: Option<String>,
    /// The name of a secret that holds an htpasswd file.
    pub auth: Option<String>,
    /// The clients that may use the route. An empty list admits all clients.
    pub allow: Vec<Cidr>,
    /// The name of a secret that holds a certificate chain and its key in PEM.
    pub cert: Option<String>,
    /// The path of the readiness probe. Without it, a task is ready when its port accepts connections.
    pub ready: Option<String>,
    /// The largest request body in bytes.
    pub body: Option<u64>,
    /// How long a task may take to start its response.
    pub timeout: Option<Duration>,
    /// How long open requests may delay a task's stop; `None` selects [`Self::DRAIN`].
    pub drain: Option<Duration>,
    /// The time without requests after which the service is scaled to zero.
    pub idle: Option<Duration>,
    /// The other stacks or services that may have routes for this host.
    pub share: Vec<String>,
    #[serde(skip_serializing_if = "ProxyOptions::is_empty")]
    pub proxy: ProxyOptions,
}

impl Route {
    /// The label of a service's unnamed route. The label of a named route appends a dot and the name.
    pub const LABEL: &str = "shoal.route";
    pub const MAX_PER_SERVICE: usize = 100;
    /// The default of `drain`.
    pub const DRAIN: Duration = Duration::from_secs(30);
    /// The TCP ports that the router listens on.
    pub const PORTS: [u16; 2] = [80, 443];
    /// The host that matches every name and address that has no route of its own.
    pub const CATCH_ALL: &str = "*";

    /// Returns the route name in `label`, or `None` if the label is not a route.
    pub fn name_in(label: &str) -> Option<&str> {
        match label.strip_prefix(Self::LABEL)? {
            "" => Some(""),
            rest => rest.strip_prefix('.').filter(|name| !name.is_empty()),
        }
    }

    /// Returns the names of the secrets that the route uses.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        self.auth.iter().chain(&self.cert).map(String::as_str)
    }

    /// Returns the route's URL, such as `https://example.com/api`.
    pub fn url(&self) -> String {
        let scheme = if self.https { "https" } else { "http" };
        format!("{scheme}://{}{}", self.host, self.path)
    }
}

/// The settings of a route that belong to a task's container. A task keeps them when its service changes to another
/// container, because the old container still listens on the old port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRoute {
    /// The name of the route.
    pub name: String,
    /// The task is ready when this port accepts connections at the task's first address.
    pub port: u16,
    /// If set, a GET request for this path must also return a status below 400.
    pub ready: Option<String>,
    /// The `Host` header of that request.
    pub host: String,
    /// That request must use HTTP/2 without TLS.
    pub h2c: bool,
    /// How long open requests may delay the task's stop.
    pub drain: Duration,
    /// The port speaks TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
}

impl TaskRoute {
    /// Returns the settings of the routes that send requests to tasks.
    pub fn of(routes: &[Route]) -> Vec<Self> {
        let forwarding = routes.iter().filter(|route| route.redirect.is_none());
        let settings = |route: &Route| Self {
            name: route.name.clone(),
            port: route.port,
            ready: route.ready.clone(),
            host: (route.proxy.stands_for.clone())
                .unwrap_or_else(|| route.host.replacen('*', "ready", 1)),
            h2c: route.h2c,
            drain: route.drain.unwrap_or(Route::DRAIN),
            tls: route.proxy.tls,
        };
        forwarding.map(settings).collect()
    }
}

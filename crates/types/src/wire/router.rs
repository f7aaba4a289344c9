//! The part of an assignment set that configures the node's router.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    NetworkId, NodeId, ServiceId, TaskId,
    object::{
        certificate::{HostTls, Sensitive},
        maintenance::MaintenanceState,
        router_settings::ListenerSettings,
    },
    spec::{Cidr, Route},
};

/// Everything that a node's router serves. Only router nodes get it, and only while a route exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterAssignment {
    /// The router's own address in each routed network. These networks are part of the assignment set.
    pub addresses: BTreeMap<NetworkId, Ipv4Addr>,
    /// Sorted by ID.
    pub services: Vec<Arc<RoutedService>>,
    /// Sorted by host. The default certificate has the host `*`.
    pub certificates: Vec<Arc<RouterCertificate>>,
    /// The host name of the web page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<String>,
    pub trusted_proxies: Vec<Cidr>,
    pub access_log: bool,
    pub listener: ListenerSettings,
    /// Routers identify themselves to a request whose path ends with this token.
    pub check_token: String,
    /// The key that signs sticky cookies.
    pub cookie_key: Sensitive,
    /// Clients get the cookies of a login's approval. Set once all nodes can limit those cookies.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub passes_login_cookies: bool,
    /// The set was read from disk, so it lacks the certificates, the cookie key and the htpasswd files.
    pub is_redacted: bool,
}

impl RouterAssignment {
    /// Removes everything that must not be written to disk.
    pub fn redact(&mut self) {
        self.is_redacted = true;
        self.certificates.clear();
        self.cookie_key = Sensitive::default();
        for service in &mut self.services {
            if service.routes.iter().any(|route| route.users.is_some()) {
                for route in &mut Arc::make_mut(service).routes {
                    route.users = route.users.as_ref().map(|_| Sensitive::default());
                }
            }
        }
    }
}

/// A service that has routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutedService {
    pub id: ServiceId,
    pub name: String,
    /// The stack for which its requests count, or an empty string.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stack: String,
    pub routes: Vec<RouteAssignment>,
    /// Changes when another version starts to answer the requests.
    #[serde(default)]
    pub release: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<MaintenanceState>,
    /// The HTML of the service's [pages](crate::spec::pages), by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub pages: BTreeMap<String, String>,
}

impl RoutedService {
    /// Returns a service without routes.
    pub fn new(id: ServiceId, name: &str) -> Self {
        Self {
            id,
            name: name.to_owned(),
            stack: String::new(),
            routes: Vec::new(),
            release: 0,
            maintenance: None,
            pages: BTreeMap::new(),
        }
    }
}

/// A route, and the tasks that take its requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteAssignment {
    pub route: Route,
    /// The htpasswd file. It is set exactly if `route.auth` is, and an empty file admits nobody.
    pub users: Option<Sensitive>,
    /// The tasks that are running and not about to stop, sorted by ID.
    pub backends: Vec<RouteBackend>,
}

/// A task that takes requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteBackend {
    pub task: TaskId,
    pub node: NodeId,
    /// A router without an address in this network cannot reach the task.
    pub network: NetworkId,
    pub addr: Ipv4Addr,
    /// A task of an earlier spec may have another port than the route.
    pub port: u16,
    /// The port speaks TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
}

/// The certificate and the ACME challenge for one host name or wildcard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouterCertificate {
    pub host: String,
    pub tls: HostTls,
}

/// The keys of the entries that an [`AssignmentChanges`](super::AssignmentChanges) removes from a [`RouterAssignment`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouterRemovals {
    pub services: Vec<ServiceId>,
    pub certificates: Vec<String>,
}

/// The state of a node's router, as the node reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouterStatus {
    Running,
    /// The router cannot serve, for example because its port is in use. The node keeps trying.
    Failed {
        reason: String,
    },
}

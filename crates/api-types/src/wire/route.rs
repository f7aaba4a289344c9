//! Routes and the router. Docker lacks these objects.

use serde::{Deserialize, Serialize};

use super::{
    common::{Version, object},
    time::Time,
};

/// Whether a route answers requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteState {
    /// A router runs, the certificate is valid, and a task is ready or the route is a redirect.
    Ready,
    /// The service has no tasks until the next request arrives.
    Asleep,
    /// [`Route::reasons`] lists the causes.
    #[default]
    #[serde(other)]
    Waiting,
}

/// Whether clients get a certificate for a host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    /// The certificate has not expired. A renewal may have failed.
    Valid,
    /// No certificate has been issued, and the last check or order failed.
    Failed,
    Expired,
    /// No certificate has been issued yet.
    #[default]
    #[serde(other)]
    Pending,
}

object! {
    /// A route of one service. Each service of a weighted route has its own entry.
    Route {
        /// Such as `https://shop.example.com/api`.
        url: String = "URL";
        /// A host name, or a wildcard such as `*.example.com`.
        host: String = "Host";
        /// The port of the tasks.
        port: u16 = "Port";
        /// The host or URL that the route redirects to.
        redirect: String = "Redirect" omitempty;
        service_id: String = "ServiceID";
        service: String = "Service";
        stack: String = "Stack" omitempty;
        state: RouteState = "State";
        /// The stack is in maintenance, so `State` applies only to the allowed clients.
        maintenance: bool = "Maintenance" omitempty;
        ready_tasks: u64 = "ReadyTasks";
        desired_tasks: u64 = "DesiredTasks";
        /// Absent for an `http://` route.
        certificate: Option<RouteCertificate> = "Certificate" omitempty;
        /// The problems of the route, for people. A ready route can have some, such as a failed renewal.
        reasons: Vec<String> = "Reasons";
    }

    RouteCertificate {
        state: CertificateState = "State";
        /// `acme`, `local`, `secret`, or `self-signed` for a catch-all host without a certificate.
        source: String = "Source";
        expires_at: Option<Time> = "ExpiresAt" omitempty;
        /// The error of the last check or order.
        error: String = "Error" omitempty;
        /// The time of the next order after a failure.
        retry_at: Option<Time> = "RetryAt" omitempty;
    }

    Router {
        version: Version = "Version";
        spec: RouterSpec = "Spec";
        /// The nodes that run the router while a route exists.
        nodes: Vec<RouterNode> = "Nodes";
        /// The root certificate for local names, in PEM. It is created for the first route with such a name.
        local_ca: String = "LocalCA" omitempty;
        /// Routers answer a path that ends with this token themselves, with the header
        /// `Shoal-Check`. It is empty while a node runs a release that does not.
        check_token: String = "CheckToken" omitempty;
    }

    RouterNode {
        id: String = "ID";
        hostname: String = "Hostname";
        /// The node's address in the cluster, without a port.
        addr: String = "Addr";
        /// The reason why the node serves no requests, such as a port that is in use.
        error: String = "Error" omitempty;
    }

    /// The settings of the router.
    RouterSpec {
        /// Placement constraints that select the router's nodes.
        constraints: Vec<String> = "Constraints";
        traefik_labels: bool = "TraefikLabels";
        trusted_proxies: Vec<String> = "TrustedProxies";
        access_log: bool = "AccessLog";
        acme: AcmeSpec = "ACME";
        /// An update without this field keeps the stored values.
        listener: Option<ListenerSpec> = "Listener" omitempty;
    }

    /// The settings for load balancers. Timeouts are in nanoseconds, and 0 selects the default.
    ListenerSpec {
        health_path: String = "HealthPath";
        /// The name of a secret.
        default_cert: String = "DefaultCert";
        idle_timeout: i64 = "IdleTimeout";
        header_timeout: i64 = "HeaderTimeout";
        stall_timeout: i64 = "StallTimeout";
        hold_timeout: i64 = "HoldTimeout";
    }

    /// The settings for certificates from an ACME CA. An empty string selects the default.
    AcmeSpec {
        directory: String = "Directory";
        /// Additional root certificates for connections to the CA, in PEM.
        roots: String = "Roots";
        email: String = "Email";
        eab_key_id: String = "EABKeyID";
        /// The name of a secret.
        eab_secret: String = "EABSecret";
        dns: String = "DNS";
        resolver: String = "Resolver";
    }

    RouterUpdated {
        warnings: Option<Vec<String>> = "Warnings";
    }
}

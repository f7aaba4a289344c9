//! Derives the state of routes from the cluster state, with the reasons why they do not answer.

use std::{collections::BTreeMap, time::Duration};

use shoal_manager::{
    RunningTasks, State, default_certificate, issued_certificate, own_certificate_expiry,
};
use shoal_types::{
    TaskState, Timestamp,
    nat::NEEDS_ENCRYPTION,
    object::{Network, Node, NodeState, Service, is_local_host, kind},
    spec::{Route, stack_of},
    wire::RouterStatus,
};

use super::services;
use crate::wire::{self, CertificateState, RouteState, Time};

/// How long before its expiry a certificate from a secret is reported.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

pub(super) fn route(
    state: &State,
    certificates: &OwnCertificates<'_>,
    service: &Service,
    route: &Route,
    now: Timestamp,
) -> wire::Route {
    let route = &certificates.add_to(route);
    let mut reasons = Vec::new();
    let counts = services::status(state, service);
    let forwards = route.redirect.is_none();
    let has_routers = check_routers(state, forwards.then_some(service), &mut reasons);
    let certificate = route.https.then(|| certificate(state, route, now));
    let has_certificate = certificate
        .as_ref()
        .is_none_or(|certificate| certificate.state == CertificateState::Valid);
    reasons.extend(
        certificate
            .as_ref()
            .and_then(|certificate| certificate_problem(route, certificate, now)),
    );
    let is_asleep = forwards && service.extensions.asleep;
    let running = RunningTasks::of(state, service.id);
    let lacks_tasks = forwards && !is_asleep && running.ready.is_empty();
    if let Some(reason) = running.describe_unready().filter(|_| forwards) {
        reasons.push(reason);
    } else if lacks_tasks && counts.desired_tasks == 0 {
        reasons.push(format!("service {} has no tasks", service.spec.name));
    } else if lacks_tasks {
        reasons.push(task_problem(state, service, route));
    }
    let auth_problem = auth_problem(state, route);
    let lacks_auth = auth_problem.is_some();
    reasons.extend(auth_problem);
    wire::Route {
        url: route.url(),
        host: route.host.clone(),
        port: route.port,
        redirect: route.redirect.clone().unwrap_or_default(),
        service_id: service.id.to_string(),
        service: service.spec.name.clone(),
        stack: stack_of(&service.spec.labels)
            .unwrap_or_default()
            .to_owned(),
        state: if !has_routers || !has_certificate || lacks_tasks || lacks_auth {
            RouteState::Waiting
        } else if is_asleep {
            RouteState::Asleep
        } else {
            RouteState::Ready
        },
        maintenance: shoal_manager::maintenance_of(state, service).is_some(),
        ready_tasks: running.ready.len() as u64,
        desired_tasks: counts.desired_tasks,
        certificate,
        reasons,
    }
}

/// Describes the route of the web page, whose backends are the managers.
pub(super) fn page(state: &State, route: &Route, now: Timestamp) -> wire::Route {
    let mut reasons = Vec::new();
    let has_routers = check_routers(state, None, &mut reasons);
    let certificate = certificate(state, route, now);
    reasons.extend(certificate_problem(route, &certificate, now));

    let managers = || state.nodes().filter(|node| node.is_manager());
    wire::Route {
        url: route.url(),
        host: route.host.clone(),
        port: route.port,
        service: "(web page)".to_owned(),
        state: if has_routers && certificate.state == CertificateState::Valid {
            RouteState::Ready
        } else {
            RouteState::Waiting
        },
        ready_tasks: managers()
            .filter(|node| node.status.state != NodeState::Down)
            .count() as u64,
        desired_tasks: managers().count() as u64,
        certificate: Some(certificate),
        reasons,
        ..wire::Route::default()
    }
}

/// Returns the reason why the service of `forward-auth=` cannot answer.
fn auth_problem(state: &State, route: &Route) -> Option<String> {
    let auth = route.proxy.forward_auth.as_ref()?;
    let (name, port) = (&auth.service, auth.port);
    let Some(service) = state.auth_service(auth) else {
        return Some(format!(
            "forward-auth= needs service {name} with a route to port {port}"
        ));
    };

    let is_down = !service.extensions.asleep && services::status(state, service).running_tasks == 0;
    is_down.then(|| format!("service {name} of forward-auth= has no ready task"))
}

/// Returns the reason why a router node serves no requests.
pub(super) fn node_error(node: &Node) -> Option<&str> {
    match &node.description.extensions.router {
        _ if node.status.state == NodeState::Down => Some("the node is down"),
        Some(RouterStatus::Failed { reason }) => Some(reason),
        _ if node.is_lagging() => Some(&node.status.message),
        _ => None,
    }
}

/// Adds a reason for each router that cannot reach the tasks of `service`. Returns whether one router serves the route and
/// none is still starting.
fn check_routers(state: &State, service: Option<&Service>, reasons: &mut Vec<String>) -> bool {
    if state.router_nodes().next().is_none() {
        let reason = "no node matches the router's constraints: change them with shoal router update --nodes";
        reasons.push(reason.to_owned());
    }
    let network = service.and_then(|service| state.route_network(service));
    let tasks = service.map_or_else(Vec::new, |own| RunningTasks::of(state, own.id).ready);
    let homes: Vec<&Node> = tasks
        .iter()
        .filter_map(|task| Some(&**state.node(&task.node?)?))
        .collect();

    let (mut is_served, mut is_starting) = (false, false);
    // Visitors probably use the public routers, so those behind NAT cannot make up for them.
    let (mut public_works, mut public_fails) = (false, false);
    for node in state.router_nodes() {
        let name = &node.description.hostname;
        let addresses = &node.extensions.router_addresses;
        if let Some(error) = node_error(node) {
            reasons.push(format!("node {name} serves no routes: {error}"));
        } else if node.description.extensions.router.is_none() {
            is_starting = true;
            reasons.push(format!("the router is starting on node {name}"));
        } else if let Some(network) = network.filter(|network| !addresses.contains_key(&network.id))
        {
            reasons.push(format!(
                "the router on node {name} has no address in network {}: if this persists, use a larger subnet or fewer router nodes",
                network.spec.name
            ));
        } else if let Some(cause) = network.and_then(|own| broken_paths(state, own, node, &homes)) {
            public_fails |= !node.has_private_data_path();
            reasons.push(format!(
                "the router on node {name} reaches no task: {cause}"
            ));
        } else {
            is_served = true;
            public_works |= !node.has_private_data_path();
        }
    }
    is_served && !is_starting && (public_works || !public_fails)
}

/// Returns a cause if `router` reaches none of the nodes `homes` in `network`.
fn broken_paths(
    state: &State,
    network: &Network,
    router: &Node,
    homes: &[&Node],
) -> Option<String> {
    // Nodes probe each other in the ingress network, which then takes another path.
    if network.spec.is_encrypted() && !state.encrypts_traffic() {
        return None;
    }

    let silent = &router.description.extensions.silent_peers;
    let causes = homes.iter().map(|home| {
        let name = &home.description.hostname;
        if home.is_behind_nat() && !router.is_behind_nat() && !state.encrypts_traffic() {
            return Some(format!("node {name} {NEEDS_ENCRYPTION}"));
        }
        silent
            .contains(&home.description.data_addr?)
            .then(|| format!("node {name} does not answer it. See shoal status"))
    });
    causes.collect::<Option<Vec<_>>>()?.pop()
}

fn task_problem(state: &State, service: &Service, route: &Route) -> String {
    let name = &service.spec.name;
    let tasks = || state.tasks_of(service.id);
    let failed =
        tasks().filter(|task| task.spec == service.spec.task && !task.status.err.is_empty());
    if let Some(task) = failed.max_by_key(|task| task.status.at) {
        format!("no task of {name} is ready: {}", task.status.err)
    } else if tasks().any(|task| task.status.state == TaskState::Starting) {
        let port = route.port;
        format!(
            "no task of {name} is ready: waiting for port {port} to answer, or for the health check"
        )
    } else {
        format!("no task of {name} is ready: see shoal service ps {name}")
    }
}

/// The `cert=` of each host, which any route of that host can set.
pub(super) struct OwnCertificates<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> OwnCertificates<'a> {
    pub(super) fn of(state: &'a State) -> Self {
        let mut by_host = BTreeMap::new();
        for route in state.https_routes() {
            if let Some(secret) = &route.cert {
                by_host
                    .entry(route.host.as_str())
                    .or_insert(secret.as_str());
            }
        }

        if let Some(secret) = default_certificate(state) {
            by_host.entry("*").or_insert(&secret.name);
        }
        Self(by_host)
    }

    /// Returns `route` with the `cert=` of its host.
    fn add_to(&self, route: &Route) -> Route {
        Route {
            cert: self.0.get(route.host.as_str()).map(|&name| name.to_owned()),
            ..route.clone()
        }
    }
}

fn certificate(state: &State, route: &Route, now: Timestamp) -> wire::RouteCertificate {
    let mut shown = wire::RouteCertificate::default();
    let (mut expiry, mut is_retrying) = (None, false);
    let source = if let Some(name) = &route.cert {
        let secret = state.get_by_name::<kind::Secret>(name);
        expiry = secret.and_then(|secret| own_certificate_expiry(&secret.body.data));
        if expiry.is_none() {
            shown.error = format!("secret {name} holds no certificate");
        }
        "secret"
    } else if route.host == "*" {
        // No CA issues a certificate for the catch-all host, so the route waits for none.
        "self-signed".clone_into(&mut shown.source);
        shown.state = CertificateState::Valid;
        return shown;
    } else {
        if let Some(stored) = state.get_by_name::<kind::Certificate>(&route.host) {
            let body = &stored.body;
            expiry = issued_certificate(state, &route.host).map(|issued| issued.not_after);
            body.error()
                .unwrap_or_default()
                .clone_into(&mut shown.error);
            let retry_at = body.failure.as_ref().map(|failure| failure.retry_at);
            shown.retry_at = retry_at.filter(|at| *at > now).map(Time::from);
            is_retrying =
                body.obstacle.is_empty() && (body.order.is_some() || shown.retry_at.is_none());
        }
        if is_local_host(&route.host) {
            "local"
        } else {
            "acme"
        }
    };
    source.clone_into(&mut shown.source);
    shown.expires_at = expiry.map(Time::from);
    shown.state = match expiry {
        Some(expiry) if expiry > now => CertificateState::Valid,
        Some(_) => CertificateState::Expired,
        None if shown.error.is_empty() || is_retrying => CertificateState::Pending,
        None => CertificateState::Failed,
    };
    shown
}

fn certificate_problem(
    route: &Route,
    certificate: &wire::RouteCertificate,
    now: Timestamp,
) -> Option<String> {
    let (host, error) = (&route.host, &certificate.error);
    let expiry = certificate.expires_at.unwrap_or_default();
    let is_expiring = route.cert.is_some() && expiry < Time::from(now.after(EXPIRY_WARNING));
    let problem = match certificate.state {
        CertificateState::Pending => {
            return Some(format!("the certificate for {host} is being issued"));
        }
        CertificateState::Failed => format!("failed to get a certificate for {host}"),
        CertificateState::Expired => format!("the certificate for {host} expired at {expiry}"),
        CertificateState::Valid if !error.is_empty() => {
            format!("failed to renew the certificate for {host}, which expires at {expiry}")
        }
        CertificateState::Valid if is_expiring => {
            format!("the certificate for {host} expires at {expiry}")
        }
        CertificateState::Valid => return None,
    };
    Some(match (&route.cert, certificate.retry_at) {
        (Some(secret), _) => {
            format!("{problem}: replace it with shoal secret update {secret} FILE")
        }
        _ if error.is_empty() => problem,
        (None, None) => format!("{problem}: {error}"),
        (None, Some(Time(at))) => {
            let second = at.map(|at| Timestamp(at.0 - at.0 % 1_000_000_000));
            format!("{problem}: {error} (next attempt at {})", Time(second))
        }
    })
}

/// Returns a warning for each certificate that is missing after an error, has not been renewed, or is about to expire.
pub(super) fn certificate_warnings(state: &State, now: Timestamp) -> Vec<String> {
    let (certificates, mut warnings) = (OwnCertificates::of(state), Vec::new());
    for route in state.https_routes() {
        let route = &certificates.add_to(route);
        let certificate = certificate(state, route, now);
        if certificate.state != CertificateState::Pending {
            warnings.extend(certificate_problem(route, &certificate, now));
        }
    }
    warnings.sort();
    warnings.dedup();
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: i64 = 24 * 3600;

    fn problem(route: &str, state: CertificateState, days: i64, error: &str) -> Option<String> {
        let certificate = wire::RouteCertificate {
            state,
            expires_at: Some(Timestamp::from_unix((100 + days) * DAY, 0).into()),
            error: error.to_owned(),
            ..wire::RouteCertificate::default()
        };
        let now = Timestamp::from_unix(100 * DAY, 0);
        certificate_problem(&Route::parse("", route).unwrap(), &certificate, now)
    }

    #[test]
    fn the_status_of_a_route_shows_expiring_certificates_and_failed_renewals() {
        use CertificateState::{Expired, Valid};
        let (managed, own) = ("a.example:80", "a.example:80,cert=pem");
        assert_eq!(problem(managed, Valid, 1, ""), None);
        assert_eq!(problem(own, Valid, 15, ""), None);
        for (found, expected) in [
            (
                problem(managed, Valid, 20, "refused"),
                "failed to renew the certificate for a.example, which expires at 1970-05-01T00:00:00Z: refused",
            ),
            (
                problem(own, Valid, 13, ""),
                "the certificate for a.example expires at 1970-04-24T00:00:00Z: replace it with shoal secret update pem FILE",
            ),
            (
                problem(managed, Expired, -1, "refused"),
                "the certificate for a.example expired at 1970-04-10T00:00:00Z: refused",
            ),
        ] {
            assert_eq!(found.as_deref(), Some(expected));
        }
    }
}

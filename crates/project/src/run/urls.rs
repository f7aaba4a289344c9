//! Checks and prints the URLs of a stack.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::SocketAddr,
    time::Duration,
};

use futures_util::future::join_all;
use shoal_api_types::{
    client::Filters,
    convert::options,
    wire::{CertificateState, Map, Problem, Route, RouteState, Router, RouterNode, Service},
};
use tokio::time::{Instant, sleep};

use super::certificate_wait::{Action, CertificateWait};
use crate::{
    error::{Error, Result, lower_os},
    model::{
        changes::{port_scope, port_texts},
        event::Channel,
        stack::Stack,
    },
    run::{
        context::Context,
        probe::{self, Answer, Request},
        ready::is_broken,
        retry::retry,
        wait::Wait,
    },
};

/// The timeout for the first certificate of a host.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for the routers to start.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of probes, a second apart, after an error that may be temporary.
const ATTEMPTS: usize = 3;
/// A router may receive a route or certificate some time after the manager reports it.
const ROUTER_ATTEMPTS: usize = 15;

/// The lines that follow the error of a URL.
pub const ROLLBACK_ADVICE: &str =
    "\nIf the new version is at fault, return to the previous one with: shoal deploy --rollback";
pub const NO_CHECK_ADVICE: &str =
    "\nIf the URLs are not meant to work from this machine, pass --no-check.";

/// The services and routes of a stack.
pub struct Addresses {
    services: Vec<Service>,
    routes: Vec<Route>,
    /// `None` if it could not be read. A stack without routes does not need it.
    router: Option<Router>,
    /// The problems of the ports that a node cannot publish.
    closed_ports: Vec<Problem>,
}

impl Addresses {
    pub async fn read(cx: &Context, stack: &Stack<'_>) -> Result<Self> {
        let filters = Filters::default().with("stack", stack.0);
        let (services, routes, router, problems) = tokio::join!(
            cx.services(&stack.filters(), false),
            read_routes(cx, &filters),
            cx.router(),
            cx.problems(stack.0),
        );

        // Docker has no list of problems.
        let mut closed_ports = problems.unwrap_or_default();
        closed_ports.retain(|problem| problem.kind == "port_taken");
        Ok(Self {
            services: services?,
            routes: routes?,
            router: router.ok(),
            closed_ports,
        })
    }
}

/// The end of a deployment's output: its published ports and its URLs.
#[derive(Clone, Copy)]
pub struct Report {
    /// Wait for certificates, and fail if a URL does not work.
    pub checks: bool,
    /// The check also requests the URLs from this machine.
    pub visits: bool,
    /// Repeating the command would undo it, so an error must not suggest that.
    pub is_rollback: bool,
    pub quiet: bool,
}

impl Report {
    fn failure(self, condition: &str, advice: &str) -> Error {
        let advice = if self.is_rollback {
            "The rollback is complete: fix the cause above. Repeating --rollback would return to the version that you have left."
        } else {
            advice
        };
        Error::message(format!(
            "The services are deployed, but not every {condition}. {advice}"
        ))
    }

    /// Starts from `known`, and reads the addresses again after a transient error.
    pub async fn print(self, cx: &Context, stack: &Stack<'_>, known: Result<Addresses>) -> Result {
        let mut known = Some(known);
        retry(cx, async |_| {
            let mut addresses = match known.take() {
                Some(addresses) => addresses?,
                None => Addresses::read(cx, stack).await?,
            };
            let closed = std::mem::take(&mut addresses.closed_ports);
            let urls = report(cx, stack, addresses, self).await;
            let ports = report_closed_ports(cx, &closed, self).await;
            urls.and(ports)
        })
        .await
    }
}

/// Fails if a port is closed on the only node. In a larger cluster, the other nodes may serve it.
async fn report_closed_ports(cx: &Context, closed: &[Problem], options: Report) -> Result {
    for problem in closed {
        cx.note(format!("WARNING: {}", problem.message));
    }

    if closed.is_empty() || !options.checks || cx.nodes(&Filters::default()).await?.len() > 1 {
        return Ok(());
    }
    Err(options.failure(
        "port is published",
        "Fix the cause above, or pass --no-check.",
    ))
}

async fn report(cx: &Context, stack: &Stack<'_>, addresses: Addresses, options: Report) -> Result {
    let Addresses {
        services,
        routes,
        router,
        ..
    } = addresses;

    let has_previous = services.iter().any(|own| own.previous_spec.is_some());
    let mut private = BTreeSet::new();
    for service in services {
        private.extend(private_urls(&service.spec.labels));
        let (spec, ports) = (&service.spec, service.endpoint.ports.iter());
        let lines = port_texts(
            spec,
            ports.filter(|port| port.published_port != 0),
            |port, published, _| {
                let (protocol, scope) = (port.protocol_and_mode().0, port_scope(spec, port));
                format!("{}  port {published}/{protocol} {scope}", spec.name)
            },
        );
        lines.iter().try_for_each(|line| cx.line(line))?;
    }

    let filters = Filters::default().with("stack", stack.0);
    if report_routes(cx, &filters, routes, router, &private, options).await? || !options.checks {
        return Ok(());
    }
    let rollback = if has_previous { ROLLBACK_ADVICE } else { "" };
    Err(options.failure(
        "URL works",
        &format!("Fix the cause above, and run the same command again.{rollback}{NO_CHECK_ADVICE}"),
    ))
}

/// Waits for the routes of `host`, prints them, and returns whether they work.
pub async fn check_host(cx: &Context, host: &str) -> Result<bool> {
    let filters = Filters::default().with("host", host);
    let routes = read_routes(cx, &filters).await?;
    let options = Report {
        checks: true,
        visits: true,
        is_rollback: false,
        quiet: false,
    };
    Ok(!routes.is_empty()
        && report_routes(cx, &filters, routes, None, &BTreeSet::new(), options).await?)
}

/// Prints the `routes` that `filters` select, and returns whether they work.
async fn report_routes(
    cx: &Context,
    filters: &Filters,
    mut routes: Vec<Route>,
    mut router: Option<Router>,
    private: &BTreeSet<String>,
    options: Report,
) -> Result<bool> {
    if options.checks && routes.iter().any(is_broken) {
        routes = wait_for_routes(cx, filters, options).await?;
        router = None;
    }
    if routes.is_empty() {
        return Ok(true);
    }

    let router = &match router {
        Some(router) => router,
        None => cx.router().await?,
    };

    let mut works = true;
    // In batches, to limit the open connections.
    for routes in routes.chunks(8) {
        let visits = routes.iter().map(|route| async move {
            if options.checks && options.visits && !private.contains(&route.url) {
                visit(route, router).await
            } else {
                None
            }
        });
        for (route, answers) in routes.iter().zip(join_all(visits).await) {
            let found = answers
                .as_ref()
                .map(|answers| problems(route, &router.nodes, answers));
            let problems = found.unwrap_or_default();
            works &= problems.is_empty() && !is_broken(route);
            cx.line(format!("{}  {}", route.url, summary(route)))?;
            for problem in route
                .reasons
                .iter()
                .chain(&problems)
                .chain(&hint(route, &answers.unwrap_or_default()))
            {
                cx.note(format!("  {problem}"));
            }
        }
    }
    Ok(works)
}

/// Returns the URLs that admit only loopback addresses, such as that of a service that exists only
/// for `forward-auth=`. They need no DNS records.
pub fn private_urls(labels: &Map) -> Vec<String> {
    let mut routes = options::routes(labels).unwrap_or_default();
    routes.retain(|route| {
        !route.allow.is_empty() && route.allow.iter().all(|range| range.addr.is_loopback())
    });
    routes.iter().map(shoal_types::spec::Route::url).collect()
}

async fn read_routes(cx: &Context, filters: &Filters) -> Result<Vec<Route>> {
    match cx.routes(filters).await {
        // The manager runs a release without routes.
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        routes => Ok(routes?),
    }
}

async fn wait_for_routes(cx: &Context, filters: &Filters, options: Report) -> Result<Vec<Route>> {
    let (mut board, since) = (cx.board(Channel::Lines, options.quiet), Instant::now());
    let mut hosts: BTreeMap<String, CertificateWait> = BTreeMap::new();
    Wait::unlimited(cx)
        .until(async |_| {
            let routes = read_routes(cx, filters).await?;
            let mut is_pending = false;
            for route in routes.iter().filter(|route| is_broken(route)) {
                let wait = hosts.entry(route.host.clone()).or_default();
                if !options.visits {
                    wait.is_reachable = Some(true);
                }
                let timeout = timeout(cx, route, wait).await?;
                if since.elapsed() < timeout {
                    is_pending = true;
                    let reason = route.reasons.first().map_or("", String::as_str);
                    board.show(&route.url, &format!("waiting: {reason}"), None)?;
                }
            }
            if !is_pending {
                board.clear();
                return Ok(Some(routes));
            }
            Ok(None)
        })
        .await
}

/// Returns how long to wait for a broken route. Requests a new order if its certificate has
/// failed, because the user may just have fixed the DNS records or a firewall.
async fn timeout(cx: &Context, route: &Route, wait: &mut CertificateWait) -> Result<Duration> {
    let retry_at = match route.certificate.as_ref().map(|c| (c.state, c.retry_at)) {
        Some((CertificateState::Valid, _)) | None => return Ok(ROUTER_TIMEOUT),
        Some((CertificateState::Pending, _)) => {
            wait.note_pending();
            return Ok(CERTIFICATE_TIMEOUT);
        }
        Some((_, retry_at)) => retry_at,
    };
    if route
        .certificate
        .as_ref()
        .is_some_and(|c| c.source == "secret")
    {
        return Ok(Duration::ZERO);
    }

    if wait.is_reachable.is_none() {
        let answers = visit(route, &cx.router().await?).await;
        wait.is_reachable =
            Some(answers.is_none_or(|found| problems(route, &[], &found).is_empty()));
    }
    match wait.after_failure(retry_at, route.host.starts_with('*')) {
        Action::GiveUp => return Ok(Duration::ZERO),
        Action::Wait => {}
        Action::Retry => match cx.retry_certificate(&route.host).await.map_err(Error::from) {
            // The leader has just changed the certificate, so the next pass asks again.
            Err(error) if error.is_out_of_sequence() => wait.forget_retry(),
            // The report names the other way to retry.
            Ok(()) | Err(_) => {}
        },
    }
    Ok(CERTIFICATE_TIMEOUT)
}

/// Returns advice that does not decide whether the URL works.
fn hint(route: &Route, answers: &[(SocketAddr, Answer)]) -> Option<String> {
    if route
        .certificate
        .as_ref()
        .is_some_and(|c| c.retry_at.is_some())
    {
        return Some("To order the certificate again now, run: shoal router update".to_owned());
    }
    if route.maintenance && answers.iter().any(|(_, a)| matches!(a, Answer::Connected)) {
        return Some("Not verified: this machine gets the maintenance page.".to_owned());
    }
    if let Some((address, _)) = answers.iter().find(|(_, a)| matches!(a, Answer::Login)) {
        return Some(format!(
            "Not verified: {} denies access or redirects, as a login proxy does, and is not a \
             router of this cluster. If it is not your proxy, correct the DNS records of {}.",
            address.ip(),
            route.host
        ));
    }

    let is_refused = answers
        .iter()
        .any(|(_, answer)| matches!(answer, Answer::Status(400)));
    is_refused.then(|| {
        format!(
            "{} answered with status 400. If that is unexpected, check that it accepts the host \
             name {}, and that port {} speaks the route's protocol.",
            route.service, route.host, route.port
        )
    })
}

pub fn summary(route: &Route) -> String {
    let tasks = match route.state {
        RouteState::Asleep => "asleep".to_owned(),
        _ if route.port == 0 => "redirects".to_owned(),
        _ => format!("{}/{} ready", route.ready_tasks, route.desired_tasks),
    };
    let is_self_signed = route
        .certificate
        .as_ref()
        .is_some_and(|c| c.source == "self-signed");
    let certificate = match route.certificate.as_ref().map(|c| c.state) {
        None => "",
        Some(_) if is_self_signed => ", self-signed certificate",
        Some(CertificateState::Valid) => ", certificate valid",
        Some(CertificateState::Expired) => ", certificate expired",
        Some(CertificateState::Failed | CertificateState::Pending) => ", no certificate",
    };
    let maintenance = if route.maintenance {
        ", in maintenance"
    } else {
        ""
    };
    tasks + certificate + maintenance
}

/// Requests a route's URL at each address of its host. Returns `None` for a wildcard.
async fn visit(route: &Route, router: &Router) -> Option<Vec<(SocketAddr, Answer)>> {
    if route.host.starts_with('*') {
        return None;
    }
    let after_scheme = route.url.split_once("://").map_or("", |(_, rest)| rest);
    let request = Request {
        host: &route.host,
        path: after_scheme.find('/').map_or("/", |at| &after_scheme[at..]),
        https: route.certificate.is_some(),
        token: &router.check_token,
        wants_page: route.state == RouteState::Ready,
    };

    let addresses = probe::resolve(&route.host).await;
    let probes = addresses.into_iter().map(|ip| async move {
        let mut attempt = 1;
        loop {
            let (address, answer) = probe::probe(ip, request).await;
            let attempts = match &answer {
                // The route's own reasons explain what is missing.
                Answer::NoRoute | Answer::NoCertificate if route.state == RouteState::Waiting => {
                    return (address, Answer::Connected);
                }
                Answer::Status(503) if route.maintenance => return (address, Answer::Connected),
                Answer::NoRoute | Answer::NoCertificate => ROUTER_ATTEMPTS,
                Answer::NoConnection(error) | Answer::NoResponse(error)
                    if error.kind() != ErrorKind::TimedOut =>
                {
                    ATTEMPTS
                }
                Answer::Status(502..=504) | Answer::OtherServer(_) => ATTEMPTS,
                _ => 1,
            };
            if attempt >= attempts {
                return (address, answer);
            }
            attempt += 1;
            sleep(Duration::from_secs(1)).await;
        }
    });
    Some(join_all(probes).await)
}

/// Explains the answers from the addresses of a route's host. Each problem has its cause and the next step.
pub fn problems(
    route: &Route,
    nodes: &[RouterNode],
    answers: &[(SocketAddr, Answer)],
) -> Vec<String> {
    let (host, service) = (&route.host, &route.service);
    let known: Vec<&str> = nodes.iter().map(|node| node.addr.as_str()).collect();
    let target = format!(
        "the public addresses of the nodes (in the cluster: {})",
        known.join(", ")
    );
    if answers.is_empty() {
        return vec![format!(
            "{host} does not resolve on this machine. Create DNS records for it with {target}."
        )];
    }
    let has_ipv4 = answers.iter().any(|(address, _)| address.is_ipv4());
    let problem = |(address, answer): &(SocketAddr, Answer)| {
        let (ip, port) = (address.ip(), address.port());
        let node = nodes.iter().find(|node| node.addr.parse() == Ok(ip));
        let place = node.map_or_else(
            || ip.to_string(),
            |node| format!("{} ({ip})", node.hostname),
        );
        let cause = match answer {
            Answer::Connected | Answer::Login | Answer::Status(..500) => return None,
            // This machine has no IPv6.
            Answer::NoConnection(error)
                if ip.is_ipv6()
                    && has_ipv4
                    && matches!(
                        error.kind(),
                        ErrorKind::NetworkUnreachable
                            | ErrorKind::HostUnreachable
                            | ErrorKind::AddrNotAvailable
                    ) =>
            {
                return None;
            }
            Answer::NoConnection(error) => {
                format!(
                    "failed to connect to port {port} of {place}: {}",
                    lower_os(error)
                )
            }
            Answer::NoResponse(error) => {
                format!("failed to get a response from {place}: {}", lower_os(error))
            }
            Answer::Status(status) => format!("{place} answered with status {status}"),
            Answer::OtherServer(status) => format!(
                "{place} answered with status {status}, but the answer is not from a router of this cluster"
            ),
            Answer::NoRoute => format!("the router behind {place} has no route for this URL"),
            Answer::NoCertificate => format!("the router behind {place} lacks the certificate"),
            Answer::RedirectLoop => format!("{place} redirects this URL to itself"),
            Answer::ExpectsTls => format!("port {} of {service} expects HTTPS", route.port),
        };
        // The CA validates a name on port 80 first.
        let ports = if port == 443 {
            "443/tcp and 80/tcp"
        } else {
            "80/tcp"
        };
        let next = match (answer, node) {
            (_, Some(node)) if !node.error.is_empty() => {
                format!("Its router failed: {}", node.error)
            }
            (Answer::NoConnection(_), Some(_)) => {
                format!("Open {ports} in the firewall of that node and of its hosting provider")
            }
            (Answer::NoConnection(_), None) => format!(
                "If that address belongs to a node, open {ports} in its firewall. Otherwise point the DNS records of {host} to {target}"
            ),
            (Answer::NoResponse(_), None) => {
                format!("Check that the DNS records of {host} point to {target}")
            }
            (Answer::OtherServer(_), _) => format!(
                "Point the DNS records of {host} to {target}. If that server is a CDN or a load \
                 balancer, check that it reaches the nodes and admits requests from this machine"
            ),
            (Answer::NoRoute, None) => {
                "Check that the proxy in front of it keeps the Host header and the path".to_owned()
            }
            (Answer::NoRoute | Answer::NoCertificate, _) => {
                "Check that its node reaches the managers: shoal node ls".to_owned()
            }
            (Answer::RedirectLoop, _) => format!(
                "If a CDN or a load balancer connects to the nodes by HTTP, switch it to HTTPS, \
                 or run shoal router update --trusted-proxy CIDR with its addresses. Otherwise \
                 make {service} trust the header X-Forwarded-Proto"
            ),
            (Answer::ExpectsTls, _) => {
                "Add the option tls to the route, or use a port for plain HTTP".to_owned()
            }
            // The router itself answers only with 502, 503 or 504.
            (Answer::Status(500 | 501 | 505..), _) => format!(
                "See shoal service logs {service}. With ready=PATH in the route, a version that answers with an error gets no traffic and is rolled back"
            ),
            _ => format!(
                "See shoal service logs {service}. If the request did not arrive, check that the program listens on port {}, and that the firewalls allow the cluster's ports between the nodes",
                route.port
            ),
        };
        Some(format!("{cause}. {next}."))
    };
    answers.iter().filter_map(problem).collect()
}

#[cfg(test)]
mod tests {
    use super::Report;

    #[test]
    fn a_failed_check_after_a_rollback_does_not_suggest_repeating_it() {
        for is_rollback in [false, true] {
            let report = Report {
                checks: true,
                visits: true,
                is_rollback,
                quiet: false,
            };
            let error = report.failure("URL works", "Run it again.").to_string();
            assert_eq!(error.contains("Run it again."), !is_rollback, "{error}");
        }
    }
}

//! Checks and prints the URLs of a stack.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use futures_util::future::join_all;
use shoal_api_types::{
    client::{Client, Filters},
    convert::options,
    wire::{CertificateState, Route, RouteState, RouterNode},
};
use tokio::time::{Instant, sleep};

use super::probe::{self, Answer, Request};
use crate::{
    error::{CliError, Result, lower_os},
    output::{
        self,
        progress::{Board, POLL},
    },
    stack::{changes::port_scope, convert::Stack, desired::Desired},
};

/// The timeout for the first certificate of a host.
const CERTIFICATE_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for the routers to start.
const ROUTER_TIMEOUT: Duration = Duration::from_secs(10);
/// A router may receive a route or certificate shortly after the manager reports it.
const ATTEMPTS: usize = 3;

/// Returns a plan line with the current addresses of each routed host.
pub(super) async fn dns(desired: &Desired) -> Vec<String> {
    let specs = desired.services.iter().map(|service| &service.spec);
    let routes = specs.flat_map(|spec| options::routes(&spec.labels).unwrap_or_default());
    let hosts: BTreeSet<String> = routes.map(|route| route.host).collect();
    let hosts = hosts.iter().filter(|host| !host.starts_with('*'));
    let lines = hosts.map(|host| async move {
        match probe::resolve(host).await.as_slice() {
            [] => format!("DNS: {host} does not resolve"),
            addresses => format!("DNS: {host} points to {}", list(addresses)),
        }
    });
    join_all(lines).await
}

/// Prints the published ports and the URLs. With `checks`, waits for certificates, and fails if a URL does not work.
pub(super) async fn report(api: &Client, stack: &Stack<'_>, checks: bool, quiet: bool) -> Result {
    for service in api.services(&stack.filters(), false).await? {
        for port in service
            .endpoint
            .ports
            .iter()
            .filter(|port| port.published_port != 0)
        {
            let (protocol, scope) = (port.protocol_and_mode().0, port_scope(&service.spec, port));
            output::line(format!(
                "{}  port {}/{protocol} {scope}",
                service.spec.name, port.published_port
            ))?;
        }
    }
    let routes = wait_for_routes(api, stack, checks, quiet).await?;
    if routes.is_empty() {
        return Ok(());
    }
    let nodes = &api.router().await?.nodes;
    let mut works = true;
    // In batches, to limit the open connections.
    for routes in routes.chunks(8) {
        let visits = routes.iter().map(|route| async move {
            if checks {
                visit(route, nodes).await
            } else {
                Vec::new()
            }
        });
        for (route, problems) in routes.iter().zip(join_all(visits).await) {
            works &= problems.is_empty() && !is_broken(route);
            output::line(format!("{}  {}", route.url, summary(route)))?;
            for problem in route.reasons.iter().chain(&problems) {
                output::note(format!("  {problem}"));
            }
        }
    }
    if works || !checks {
        return Ok(());
    }
    Err(CliError::message(
        "The services are deployed, but not every URL works. Fix the cause above, and run shoal deploy again.\n\
         If the new version is at fault, return to the previous one with: shoal deploy --rollback\n\
         If the URLs are not meant to work from this machine, pass --no-check.",
    ))
}

async fn wait_for_routes(
    api: &Client,
    stack: &Stack<'_>,
    waits: bool,
    quiet: bool,
) -> Result<Vec<Route>> {
    let (mut board, since) = (Board::new(quiet), Instant::now());
    let mut is_reachable: BTreeMap<String, bool> = BTreeMap::new();
    loop {
        let routes = match api.routes(&Filters::default().with("stack", stack.0)).await {
            // The manager runs a release without routes.
            Err(error) if error.is_not_found() => Vec::new(),
            routes => routes?,
        };
        let mut is_pending = false;
        for route in routes.iter().filter(|route| waits && is_broken(route)) {
            let timeout = match route.certificate.as_ref().map(|c| c.state) {
                Some(CertificateState::Valid) | None => ROUTER_TIMEOUT,
                Some(CertificateState::Pending) => CERTIFICATE_TIMEOUT,
                // The user may just have fixed the DNS records or a firewall, and the leader checks again within a minute.
                Some(CertificateState::Failed) if !route.host.starts_with('*') => {
                    if !is_reachable.contains_key(&route.host) {
                        let has_no_problems = visit(route, &[]).await.is_empty();
                        is_reachable.insert(route.host.clone(), has_no_problems);
                    }
                    if !is_reachable[&route.host] {
                        continue;
                    }
                    CERTIFICATE_TIMEOUT
                }
                Some(_) => continue,
            };
            if since.elapsed() < timeout {
                is_pending = true;
                let reason = route.reasons.first().map_or("", String::as_str);
                board.show(&route.url, &format!("waiting: {reason}"), None)?;
            }
        }
        if !is_pending {
            board.clear();
            return Ok(routes);
        }
        sleep(POLL).await;
    }
}

/// A service that was scaled to zero is not expected to answer.
fn is_broken(route: &Route) -> bool {
    route.state == RouteState::Waiting && (route.desired_tasks > 0 || route.port == 0)
}

fn summary(route: &Route) -> String {
    let tasks = match route.state {
        RouteState::Asleep => "asleep".to_owned(),
        _ if route.port == 0 => "redirects".to_owned(),
        _ => format!("{}/{} ready", route.ready_tasks, route.desired_tasks),
    };
    let certificate = match route.certificate.as_ref().map(|c| c.state) {
        None => "",
        Some(CertificateState::Valid) => ", certificate valid",
        Some(CertificateState::Expired) => ", certificate expired",
        Some(CertificateState::Failed | CertificateState::Pending) => ", no certificate",
    };
    tasks + certificate
}

/// Requests a route's URL at each address of its host, and returns the problems.
async fn visit(route: &Route, nodes: &[RouterNode]) -> Vec<String> {
    if route.host.starts_with('*') {
        return Vec::new();
    }
    let https = route.certificate.is_some();
    let after_host = route.url.split_once(&route.host).map(|(_, path)| path);
    let request = Request {
        host: &route.host,
        path: after_host.filter(|path| !path.is_empty()).unwrap_or("/"),
        https,
    };
    // A request would wake a sleeping service.
    let request = (route.state == RouteState::Ready).then_some(request);
    let addresses = probe::resolve(&route.host).await;
    let probes = addresses.into_iter().map(|ip| async move {
        let address = SocketAddr::new(ip, if https { 443 } else { 80 });
        let mut answer = probe::probe(address, request).await;
        for _ in 1..ATTEMPTS {
            match &answer {
                Answer::NoConnection(error) | Answer::NoResponse(error)
                    if error.kind() != ErrorKind::TimedOut => {}
                Answer::Status(502..=504) => {}
                _ => break,
            }
            sleep(Duration::from_secs(1)).await;
            answer = probe::probe(address, request).await;
        }
        (address, answer)
    });
    problems(route, nodes, &join_all(probes).await)
}

/// Explains the answers from the addresses of a route's host. Each problem has its cause and the next step.
pub(super) fn problems(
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
            Answer::Connected | Answer::Status(..500) => return None,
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
        };
        let next = match (answer, node) {
            (_, Some(node)) if !node.error.is_empty() => {
                format!("Its router failed: {}", node.error)
            }
            (Answer::NoConnection(_), Some(_)) => {
                format!("Open {port}/tcp in the firewall of that node and of its hosting provider")
            }
            (Answer::NoConnection(_), None) => format!(
                "If that address belongs to a node, open {port}/tcp in its firewall. Otherwise point the DNS records of {host} to {target}"
            ),
            (Answer::NoResponse(_), None) => {
                format!("Check that the DNS records of {host} point to {target}")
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

fn list(addresses: &[IpAddr]) -> String {
    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    texts.join(", ")
}

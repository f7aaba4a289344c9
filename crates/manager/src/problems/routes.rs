//! The problems of routes and their certificates.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Service, kind},
    spec::Route,
};

use super::{
    findings::{Findings, node_name, quoted},
    problem::ProblemKind,
    responses,
    tasks::{is_running, list_tasks, obstacle},
};
use crate::{
    certify::{default_certificate, issued_certificate, own_certificate_expiry},
    routing::{Releases, RunningTasks, maintenance_of, silent_tasks},
};

/// The time that a route may take to get its first task or certificate.
const DELAY: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_hours(24);
/// How long before its expiry a certificate from a secret is reported.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    // The services of a weighted route share a URL, and any route of a host can set its certificate.
    let mut urls: BTreeMap<String, (&Service, bool)> = BTreeMap::new();
    let mut hosts: BTreeMap<&str, (&Service, Option<&str>)> = BTreeMap::new();
    let releases = Releases::new(state);
    for service in state.routed_services() {
        let service: &Service = service;
        responses::check(findings, &releases, service);
        responses::check_speed(findings, service);
        check_readiness(findings, service);
        let mut tasks = state.tasks_of(service.id);
        let answers = service.extensions.asleep
            || maintenance_of(state, service).is_some()
            || tasks.any(|task| is_running(state, task));
        for route in &service.spec.extensions.routes {
            check_forward_auth(findings, service, route);
            if route.redirect.is_none() && !service.is_held() {
                urls.entry(route.url()).or_insert((service, false)).1 |= answers;
            }
            if route.https {
                let (_, secret) = hosts.entry(&route.host).or_insert((service, None));
                *secret = secret.or(route.cert.as_deref());
            }
        }
    }
    check_silent(findings);
    for (url, (service, answers)) in urls {
        if !answers {
            let (message, command) = without_tasks(state, service);
            findings
                .add(ProblemKind::RouteUnavailable, &url, &message, command)
                .affects(service)
                .delay(DELAY);
        }
    }
    for (host, (service, secret)) in hosts {
        match secret {
            Some(secret) => check_own(findings, Some(service), host, secret),
            None => check_managed(findings, Some(service), host),
        }
    }
    if let Some(page) = state.page_route() {
        match &page.cert {
            Some(secret) => check_own(findings, None, &page.host, secret),
            None => check_managed(findings, None, &page.host),
        }
    }
    if let Some(secret) = default_certificate(state) {
        check_own(findings, None, "default", &secret.name);
    }
}

/// Needs no delay, because a node reports only a failure that has lasted.
fn check_readiness(findings: &mut Findings<'_>, service: &Service) {
    let running = RunningTasks::of(findings.state, service.id);
    if let Some(message) = running.describe_unready()
        && maintenance_of(findings.state, service).is_none()
    {
        let kind = if running.ready.is_empty() {
            ProblemKind::ServiceUnready
        } else {
            ProblemKind::TaskUnready
        };
        findings.add_service(kind, service, &message, list_tasks(service));
    }
}

/// Reports a task that does not answer a router, although its own node finds no fault.
fn check_silent(findings: &mut Findings<'_>) {
    let state = findings.state;
    for (task, node) in silent_tasks(state) {
        if let Some(task) = state.task(&task)
            && let Some(service) = state.service(&task.service)
            && is_running(state, task)
            && task.status.unready().is_none()
        {
            let (node, task) = (node_name(state, node), task.name());
            let message = format!("the router on node {node} gets no answer from {task}");
            findings
                .add_service(
                    ProblemKind::TaskUnreachable,
                    service,
                    &message,
                    list_tasks(service),
                )
                .delay(DELAY);
        }
    }
}

/// Reports a route that refuses all requests, because its authentication service is gone. If that
/// service only lacks tasks, its own route is reported.
fn check_forward_auth(findings: &mut Findings<'_>, service: &Service, route: &Route) {
    if let Some(auth) = &route.proxy.forward_auth
        && findings.state.auth_service(auth).is_none()
    {
        let (name, port) = (&auth.service, auth.port);
        let message = format!(
            "refuses all requests: forward-auth= needs service {name} with a route to port {port}"
        );
        let command = "shoal route ls".to_owned();
        findings
            .add(
                ProblemKind::RouteUnavailable,
                &route.url(),
                &message,
                command,
            )
            .affects(service)
            .delay(DELAY);
    }
}

fn without_tasks(state: &State, service: &Service) -> (String, String) {
    let name = &service.spec.name;
    if service.replicas() == Some(0) {
        let message = format!("has no ready task: {name} is scaled to 0");
        return (message, format!("shoal service scale {name}=1"));
    }
    let message = format!("has no ready task: {}", obstacle(state, service));
    (message, format!("shoal service ps --no-trunc {name}"))
}

/// Checks a certificate that a user supplies in a secret.
fn check_own(findings: &mut Findings<'_>, service: Option<&Service>, host: &str, secret: &str) {
    let stored = findings.state.get_by_name::<kind::Secret>(secret);
    let Some(expiry) = stored.and_then(|stored| own_certificate_expiry(&stored.body.data)) else {
        return;
    };
    let since = expiry.before(EXPIRY_WARNING);
    if !findings.is_before(since) {
        let (kind, message) = describe_expiry(findings, expiry);
        let command = format!("shoal secret update {} FILE", quoted(secret));
        let since = if expiry <= findings.now {
            expiry
        } else {
            since
        };
        let finding = findings.add(kind, host, &message, command).since(since);
        if let Some(service) = service {
            finding.affects(service);
        }
    }
}

/// Checks a certificate that the leader orders and renews.
fn check_managed(findings: &mut Findings<'_>, service: Option<&Service>, host: &str) {
    let state = findings.state;
    let Some(stored) = state.get_by_name::<kind::Certificate>(host) else {
        return;
    };
    let error = stored.body.error();
    let (kind, message) = match (issued_certificate(state, host), error) {
        (None, None) => return,
        (None, Some(error)) => (
            ProblemKind::CertificateMissing,
            format!("failed to get a certificate: {error}"),
        ),
        (Some(issued), _) => {
            let overdue = issued.not_after.since(issued.renew_at) / 2;
            if error.is_none() && findings.is_before(issued.not_after.before(overdue)) {
                return;
            }
            let (kind, expiry) = describe_expiry(findings, issued.not_after);
            let cause = error.unwrap_or("the renewal is overdue");
            (kind, format!("{expiry}, and was not renewed: {cause}"))
        }
    };
    let command = format!("shoal route ls --filter host={}", quoted(host));
    let finding = findings.add(kind, host, &message, command).delay(DELAY);
    if let Some(service) = service {
        finding.affects(service);
    }
}

fn describe_expiry(findings: &mut Findings<'_>, expiry: Timestamp) -> (ProblemKind, String) {
    if !findings.is_before(expiry) {
        let message = "the certificate has expired".to_owned();
        return (ProblemKind::CertificateMissing, message);
    }
    let left = expiry
        .since(findings.now)
        .as_nanos()
        .div_ceil(DAY.as_nanos());
    let days = u32::try_from(left).unwrap_or(u32::MAX);
    // The message changes when one day less is left.
    findings.is_before(expiry.before(DAY.saturating_mul(days - 1)));
    let message = match days {
        1 => "the certificate expires within a day".to_owned(),
        _ => format!("the certificate expires within {days} days"),
    };
    (ProblemKind::CertificateExpiring, message)
}

//! Computes the part of the router's assignment that is the same on all nodes.

use std::{collections::BTreeMap, sync::Arc};

use shoal_acme::ANY_HOST;
use shoal_raft_store::State;
use shoal_types::{
    object::{Secret, Sensitive, Service, Task, kind},
    spec::{Route, pages},
    wire::{RouteAssignment, RouteBackend, RoutedService, RouterAssignment, RouterCertificate},
};

use super::{maintenance::maintenance_of, readiness::RunningTasks, release::Releases};
use crate::certify;

/// Returns the assignment without addresses. Entries that equal those of `previous` share their allocation, so that each
/// session can compare them by pointer.
pub(crate) fn router_assignment(state: &State, previous: &RouterAssignment) -> RouterAssignment {
    let releases = Releases::new(state);
    let services = state.routed_services().map(|service| {
        let known = previous
            .services
            .binary_search_by_key(&service.id, |s| s.id);
        reuse(
            known.ok().map(|at| &previous.services[at]),
            routed_service(state, service, releases.of(service)),
        )
    });
    // If any route of a host has its own certificate, all routes of the host use it.
    let mut hosts: BTreeMap<&str, Option<&Secret>> = BTreeMap::new();
    for route in state.https_routes() {
        let own = hosts.entry(&route.host).or_default();
        *own = own.or_else(|| secret(state, route.cert.as_ref()?));
    }
    if let Some(default) = certify::default_certificate(state) {
        hosts.entry(ANY_HOST).or_default().get_or_insert(default);
    }
    let certificates = hosts.into_iter().map(|(host, own)| {
        let known = previous
            .certificates
            .binary_search_by(|c| c.host.as_str().cmp(host));
        let certificate = RouterCertificate {
            host: host.to_owned(),
            tls: certify::host_tls(state, host, own),
        };
        reuse(known.ok().map(|at| &previous.certificates[at]), certificate)
    });
    let settings = state.cluster().map(|cluster| &cluster.extensions.router);
    let proxies = settings
        .iter()
        .flat_map(|settings| &settings.trusted_proxies);
    RouterAssignment {
        services: services.collect(),
        certificates: certificates.collect(),
        page: state.page_route().map(|page| page.host.clone()),
        trusted_proxies: proxies.filter_map(|text| text.parse().ok()).collect(),
        access_log: settings.is_some_and(|settings| settings.access_log),
        listener: state
            .cluster()
            .map(|cluster| cluster.extensions.router_listener.clone())
            .unwrap_or_default(),
        check_token: certify::check_token(state),
        cookie_key: certify::cookie_key(state),
        passes_login_cookies: true,
        ..RouterAssignment::default()
    }
}

fn reuse<T: PartialEq>(known: Option<&Arc<T>>, new: T) -> Arc<T> {
    match known {
        Some(known) if **known == new => known.clone(),
        _ => Arc::new(new),
    }
}

fn secret<'a>(state: &'a State, name: &str) -> Option<&'a Secret> {
    state.get_by_name::<kind::Secret>(name).map(AsRef::as_ref)
}

fn routed_service(state: &State, service: &Service, release: u64) -> RoutedService {
    let serving = RunningTasks::of(state, service.id).into_serving();
    let assign = |route: &Route| {
        let tasks = serving.iter().filter(|_| route.redirect.is_none());
        let users = route.auth.as_ref().map(|name| {
            let data = secret(state, name).map(|secret| &*secret.body.data);
            Sensitive(String::from_utf8_lossy(data.unwrap_or_default()).into_owned())
        });
        RouteAssignment {
            route: route.clone(),
            users,
            backends: tasks.filter_map(|task| backend(route, task)).collect(),
        }
    };
    RoutedService {
        id: service.id,
        name: service.spec.name.clone(),
        stack: shoal_types::spec::stack_of(&service.spec.labels)
            .unwrap_or_default()
            .to_owned(),
        routes: service.spec.extensions.routes.iter().map(assign).collect(),
        release,
        maintenance: maintenance_of(state, service).map(|found| found.page.clone()),
        // An older release stored any label without a check.
        pages: pages::of(&service.spec.labels)
            .filter(|_| service.spec.extensions.has_pages)
            .map(|(name, html)| (name.to_owned(), html.to_owned()))
            .collect(),
    }
}

fn backend(route: &Route, task: &Task) -> Option<RouteBackend> {
    let attachment = task.attachments.first()?;
    let own = task
        .extensions
        .routes
        .iter()
        .find(|own| own.name == route.name);
    Some(RouteBackend {
        task: task.id,
        node: task.node?,
        network: attachment.network,
        addr: attachment.addr,
        port: own.map_or(route.port, |own| own.port),
        tls: own.map_or(route.proxy.tls, |own| own.tls),
    })
}

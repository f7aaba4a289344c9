//! Queries for routes and router nodes, and the preconditions of a spec's routes.
//!
//! The API derives the routes from a service's labels at each write. `apply` sees only the parsed
//! routes, so a later parser cannot change how the log replays. It checks their host claims, and
//! that they do not conflict with a service that publishes port 80 or 443.

use std::sync::Arc;

use shoal_types::{
    ServiceId,
    object::{Kind, Network, Node, Service, kind, team::Team},
    spec::{Constraint, ForwardAuth, Protocol, PublishMode, Route, STACK_LABEL, ServiceSpec},
};

use super::State;
use crate::Rejection;

impl State {
    /// Returns the services that have routes, by ID.
    pub fn routed_services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.routed
            .iter()
            .filter_map(|(id, ())| self.services.get(id))
    }

    /// Returns all routes, ordered by the ID of their service.
    pub fn routes(&self) -> impl Iterator<Item = (&Arc<Service>, &Route)> {
        self.routed_services().flat_map(|service| {
            let routes = service.spec.extensions.routes.iter();
            routes.map(move |route| (service, route))
        })
    }

    pub fn team(&self) -> Option<&Team> {
        Some(&self.cluster()?.extensions.team)
    }

    /// Returns the route of the web page, which belongs to no service.
    pub fn page_route(&self) -> Option<&Route> {
        self.team()?.page.as_ref()
    }

    /// Returns the routes that need a certificate, including that of the web page.
    pub fn https_routes(&self) -> impl Iterator<Item = &Route> {
        let all = self
            .routes()
            .map(|(_, route)| route)
            .chain(self.page_route());
        all.filter(|route| route.https)
    }

    /// Checks that no service has the host or the ports that the web page would need.
    pub fn check_page(&self, page: &Route) -> Result<(), Rejection> {
        self.services()
            .filter(|service| service.is_published())
            .try_for_each(|service| check_beside_page(page, &service.spec))
    }

    pub fn route_count(&self) -> usize {
        self.route_hosts.len()
    }

    /// Returns the routes whose host is exactly `host`, ordered by the ID of their service.
    pub fn routes_of_host<'a>(
        &'a self,
        host: &str,
    ) -> impl Iterator<Item = (&'a Arc<Service>, &'a Route)> + use<'a> {
        let first = (host.to_owned(), ServiceId::MIN, 0);
        let last = (host.to_owned(), ServiceId::MAX, usize::MAX);
        let keys = self.route_hosts.range(first..=last);
        keys.filter_map(|((_, id, position), ())| {
            let service = self.services.get(id)?;
            Some((service, service.spec.extensions.routes.get(*position)?))
        })
    }

    /// Returns the routes whose hosts cover `host`, or are covered by it.
    pub fn overlapping_routes(&self, host: &str) -> Vec<(&Arc<Service>, &Route)> {
        if host.starts_with('*') {
            let overlaps = |other: &str| covers(other, host) || covers(host, other);
            return self
                .routes()
                .filter(|(_, other)| overlaps(&other.host))
                .collect();
        }

        let suffixes = host.match_indices('.').map(|(at, _)| &host[at..]);
        let wildcards = suffixes.flat_map(|suffix| self.routes_of_host(&format!("*{suffix}")));
        self.routes_of_host(host).chain(wildcards).collect()
    }

    /// Returns the service that `auth` names, if routers reach it: it needs a route to the port.
    pub fn auth_service(&self, auth: &ForwardAuth) -> Option<&Arc<Service>> {
        self.service_named(&auth.service)
            .filter(|service| service.is_published() && auth.is_served_by(&service.spec))
    }

    pub fn has_routes(&self) -> bool {
        !self.routed.is_empty() || self.page_route().is_some()
    }

    /// Returns whether `node` runs a router while a route exists.
    pub fn is_router(&self, node: &Node) -> bool {
        let cluster = self.cluster();
        cluster.is_some_and(|c| match &c.extensions.router.constraints {
            // Visitors cannot connect to such a node, so only explicit constraints select it.
            none if none.is_empty() => !node.is_behind_nat(),
            constraints => Constraint::all_match(constraints, node),
        })
    }

    /// Returns the nodes that run a router while a route exists, including those that are down.
    pub fn router_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes().filter(|node| self.is_router(node))
    }

    /// Returns the network in which routers reach new tasks of `service`: the first one that the tasks are attached to.
    pub fn route_network(&self, service: &Service) -> Option<&Arc<Network>> {
        let mut ports = service.ports().iter();
        match service.spec.task.networks.first() {
            Some(first) => self.network(&first.network),
            None if ports.any(|port| port.mode == PublishMode::Ingress) => {
                self.networks().find(|network| network.spec.ingress)
            }
            None => self.network_named("bridge"),
        }
    }

    /// Checks `spec`, of service `id` or of a new service, against the routes and published ports of the other services.
    pub fn check_routes(&self, id: Option<ServiceId>, spec: &ServiceSpec) -> Result<(), Rejection> {
        self.check_router_ports(id, spec)?;
        if let Some(page) = self.page_route() {
            check_beside_page(page, spec)?;
        }
        let routes = &spec.extensions.routes;
        let mut secrets = routes.iter().flat_map(Route::secrets);
        if let Some(name) = secrets.find(|name| self.get_by_name::<kind::Secret>(name).is_none()) {
            return Err(Rejection::not_found(Kind::Secret, name));
        }
        for route in routes {
            let related = self.overlapping_routes(&route.host);
            check_claim(id, Owner::of(spec), &route.host, &related)?;
            let duplicate = related.iter().find(|(service, other)| {
                Some(service.id) != id
                    && (&other.host, &other.path) == (&route.host, &route.path)
                    && (other.weight.is_none() || route.weight.is_none())
            });
            if let Some((service, _)) = duplicate {
                return Err(Rejection::RouteTaken {
                    route: format!("{}{}", route.host, route.path),
                    service: service.spec.name.clone(),
                });
            }
        }
        Ok(())
    }

    /// Checks that no service publishes one of the router's ports while a route exists.
    fn check_router_ports(
        &self,
        id: Option<ServiceId>,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let is_other = |service: &&Arc<Service>| Some(service.id) != id;
        let has_routes = !spec.extensions.routes.is_empty();
        let conflict = |port, publisher: &ServiceSpec, routed: &ServiceSpec| {
            Err(Rejection::RouterPortTaken {
                port,
                publisher: publisher.name.clone(),
                routed: routed.name.clone(),
            })
        };
        for port in Route::PORTS {
            if publishes(spec, port) {
                if has_routes {
                    return conflict(port, spec, spec);
                }
                if let Some(routed) = self.routed_services().find(is_other) {
                    return conflict(port, spec, &routed.spec);
                }
            } else if has_routes {
                let ingress = self.port_owner(Protocol::Tcp, port).into_iter();
                let users = ingress.chain(self.host_port_users(Protocol::Tcp, port));
                let mut users = users
                    .filter_map(|user| self.service(&user))
                    .filter(is_other);
                // A service keeps a removed port until the allocator has run, so its spec decides.
                if let Some(user) = users.find(|user| publishes(&user.spec, port)) {
                    return conflict(port, &user.spec, spec);
                }
            }
        }
        Ok(())
    }
}

/// A wildcard may cover the page's host, because routers prefer the exact name.
fn check_beside_page(page: &Route, spec: &ServiceSpec) -> Result<(), Rejection> {
    let what = match Route::PORTS.into_iter().find(|port| publishes(spec, *port)) {
        Some(port) => format!("port {port}"),
        None if spec
            .extensions
            .routes
            .iter()
            .any(|own| own.host == page.host) =>
        {
            format!("the host {}", page.host)
        }
        None => return Ok(()),
    };
    Err(Rejection::PageConflict {
        service: spec.name.clone(),
        what,
    })
}

fn publishes(spec: &ServiceSpec, port: u16) -> bool {
    let mut ports = spec.endpoint.ports.iter();
    ports.any(|p| p.protocol == Protocol::Tcp && p.published == port)
}

/// The holder of a host claim.
#[derive(Clone, Copy, PartialEq, Eq, derive_more::Display)]
enum Owner<'a> {
    #[display("stack {_0}")]
    Stack(&'a str),
    #[display("service {_0}")]
    Service(&'a str),
}

impl<'a> Owner<'a> {
    fn of(spec: &'a ServiceSpec) -> Self {
        let stack = spec.labels.get(STACK_LABEL);
        stack.map_or(Self::Service(&spec.name), |stack| Self::Stack(stack))
    }

    fn name(self) -> &'a str {
        let (Self::Stack(name) | Self::Service(name)) = self;
        name
    }

    /// Returns whether `route` of `service` belongs to this owner, or is shared with it.
    fn may_use(self, service: &Service, route: &Route) -> bool {
        Owner::of(&service.spec) == self || route.share.iter().any(|name| name == self.name())
    }
}

/// Checks that `claimant` may use `host` in service `id`. `related` are the stored routes whose hosts overlap it.
///
/// Two owners may overlap only if one stored route covers the overlap and admits both. An owner keeps the hosts that it
/// has, so a withdrawn `share` never blocks an update.
fn check_claim(
    id: Option<ServiceId>,
    claimant: Owner<'_>,
    host: &str,
    related: &[(&Arc<Service>, &Route)],
) -> Result<(), Rejection> {
    let mut stored = related.iter();
    if stored.any(|(service, route)| route.host == host && Owner::of(&service.spec) == claimant) {
        return Ok(());
    }
    for (service, route) in related {
        let owner = Owner::of(&service.spec);
        if owner == claimant || Some(service.id) == id {
            continue;
        }
        let overlap = if covers(host, &route.host) {
            route.host.as_str()
        } else {
            host
        };
        let is_shared = related.iter().any(|(service, route)| {
            covers(&route.host, overlap)
                && owner.may_use(service, route)
                && claimant.may_use(service, route)
        });
        if !is_shared {
            return Err(Rejection::HostTaken {
                host: route.host.clone(),
                owner: owner.to_string(),
                claimant: claimant.name().to_owned(),
            });
        }
    }
    Ok(())
}

/// Returns whether `pattern` matches every name that `host` matches. Either may be a wildcard.
fn covers(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        // The catch-all host gets only the names that nobody has claimed.
        Some(suffix) if !suffix.is_empty() => host.ends_with(suffix),
        _ => pattern == host,
    }
}

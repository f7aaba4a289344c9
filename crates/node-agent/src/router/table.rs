//! Translates an assignment set into the router's table. No IO.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use shoal_router::table::{
    Backend, Certificate, Challenge, Cidr, ForwardAuth, Listener, Maintenance, Rate, Route, Secret,
    Table,
};
use shoal_types::{
    NetworkId, NodeId, ServiceId,
    object::{AcmeChallenge, CertifiedKey},
    spec,
    wire::{Assignments, RouteAssignment, RouteBackend, RouterAssignment},
};

use crate::{network, pass::View};

/// An assignment set, and this node's own knowledge of the backends.
#[derive(Clone, Default)]
pub(crate) struct Target {
    pub(super) set: Arc<Assignments>,
    /// The addresses of local tasks that have ended, are unhealthy or are about to stop.
    gone: BTreeSet<(NetworkId, Ipv4Addr)>,
    /// The nodes that do not answer probes.
    silent: BTreeSet<NodeId>,
}

impl Target {
    pub(crate) fn of(view: &View) -> Self {
        let mut target = Self {
            set: view.set.clone(),
            ..Self::default()
        };
        if target.router().is_some() {
            let workers = view.workers.values();
            let local = workers.map(|worker| (&*worker.task, worker.reachable));
            target.gone = network::gone(view.set, local);
            let peers = view.set.peers.iter();
            let silent = peers.filter(|peer| view.silent_nodes.contains(&peer.addr));
            target.silent = silent.map(|peer| peer.node).collect();
        }
        target
    }

    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.set, &other.set) && self.gone == other.gone && self.silent == other.silent
    }

    pub(super) fn router(&self) -> Option<&RouterAssignment> {
        self.set.extensions.router.as_deref()
    }

    /// Returns the services that are scaled to zero when they get no requests.
    pub(super) fn sleepers(&self) -> BTreeSet<ServiceId> {
        let services = self
            .router()
            .into_iter()
            .flat_map(|router| &router.services);
        services
            .filter(|service| service.routes.iter().any(|r| r.route.idle.is_some()))
            .map(|service| service.id)
            .collect()
    }

    pub(super) fn table(&self, router: &RouterAssignment) -> Table {
        let mut table = Table {
            trusted_proxies: cidrs(&router.trusted_proxies),
            access_log: router.access_log,
            cookie_key: Secret(router.cookie_key.0.clone()),
            listener: listener(router),
            ..Table::default()
        };
        for service in &router.services {
            if !service.pages.is_empty() {
                table
                    .pages
                    .insert(service.id.to_string(), service.pages.clone());
            }
            for assigned in &service.routes {
                table.routes.push(Route {
                    forward_auth: self.forward_auth(router, &assigned.route.proxy),
                    maintenance: service.maintenance.as_ref().map(|state| Maintenance {
                        message: state.message.clone(),
                        allow: cidrs(&state.allow),
                    }),
                    ..route(service.id, assigned, self.backends(router, assigned))
                });
            }
        }
        if let Some(host) = &router.page {
            // A service may have been created at the same moment as the page's route.
            table.routes.retain(|route| route.host != *host);
            table.routes.push(super::page::route(host));
        }
        for entry in &router.certificates {
            let certificate = |key: &CertifiedKey| Certificate {
                host: entry.host.clone(),
                chain: Secret(key.chain.clone()),
                key: Secret(key.key.0.clone()),
            };
            let issued = entry.tls.certificate.as_ref();
            table.certificates.extend(issued.map(certificate));
            table.challenges.extend(match &entry.tls.challenge {
                Some(AcmeChallenge::Http { token, response }) => Some(Challenge::Http {
                    host: entry.host.clone(),
                    token: token.clone(),
                    response: response.clone(),
                }),
                Some(AcmeChallenge::TlsAlpn(key)) => Some(Challenge::TlsAlpn(certificate(key))),
                Some(AcmeChallenge::Dns { .. }) | None => None,
            });
        }
        table
    }

    /// Finds the route through which the router reaches an authentication service.
    fn forward_auth(
        &self,
        router: &RouterAssignment,
        proxy: &spec::ProxyOptions,
    ) -> Option<ForwardAuth> {
        let auth = proxy.forward_auth.as_ref()?;
        let mut services = router.services.iter();
        let service = services.find(|service| service.name.eq_ignore_ascii_case(&auth.service));
        let service = service.and_then(|service| {
            let assigned = service
                .routes
                .iter()
                .find(|own| own.route.port == auth.port)?;
            Some(Box::new(Route {
                id: service.id.to_string(),
                h2c: assigned.route.h2c,
                timeout: assigned.route.timeout,
                backends: self.backends(router, assigned),
                ..Route::default()
            }))
        });

        Some(ForwardAuth {
            service,
            path: auth.path.clone(),
            headers: proxy.forward_auth_headers.clone(),
            cookies: router
                .passes_login_cookies
                .then(|| proxy.forward_auth_cookies.clone()),
            page: proxy.forward_auth_page.clone(),
        })
    }

    /// Returns the reachable backends. If all are on unresponsive nodes, all are kept, because the fault may be on this node.
    fn backends(&self, router: &RouterAssignment, assigned: &RouteAssignment) -> Vec<Backend> {
        let usable = assigned.backends.iter().filter(|backend| {
            router.addresses.contains_key(&backend.network)
                && !self.gone.contains(&(backend.network, backend.addr))
        });
        let responds = |backend: &RouteBackend| !self.silent.contains(&backend.node);
        let any_responds = usable.clone().any(responds);
        usable
            .filter(|backend| responds(backend) || !any_responds)
            .map(|backend| Backend {
                id: backend.task.to_string(),
                address: (backend.addr, backend.port).into(),
                tls: backend.tls.then(|| assigned.route.host.clone()),
            })
            .collect()
    }
}

fn route(service: ServiceId, assigned: &RouteAssignment, backends: Vec<Backend>) -> Route {
    let route = &assigned.route;
    let proxy = &route.proxy;
    // Without its htpasswd file, a route with `auth` admits nobody.
    let users = || Secret(assigned.users.clone().unwrap_or_default().0);
    Route {
        id: service.to_string(),
        host: route.host.clone(),
        path: route.path.clone(),
        https: route.https && !proxy.allow_http,
        strip: route.strip,
        h2c: route.h2c,
        sticky: route.sticky,
        weight: route.weight,
        redirect: route.redirect.clone(),
        // A worker of an older release ignores `forward_auth`, so it must admit nobody.
        auth: (route.auth.is_some() || proxy.forward_auth.is_some()).then(users),
        allow: cidrs(&route.allow),
        max_body: route.body,
        timeout: route.timeout,
        compress: proxy.compress,
        headers: proxy.headers.clone(),
        hsts: proxy.hsts_header(),
        hide_password: proxy.hide_password,
        stands_for: proxy.stands_for.clone(),
        forward_auth: None,
        maintenance: None,
        rate: proxy.rate.map(|rate| Rate {
            interval: rate.period / rate.requests.max(1),
            burst: proxy.burst.unwrap_or(rate.requests),
        }),
        backends,
    }
}

fn listener(router: &RouterAssignment) -> Listener {
    let settings = &router.listener;
    let mut routes = router.services.iter().flat_map(|service| &service.routes);
    Listener {
        health_path: settings.health_path.clone(),
        lacks_keys: router.is_redacted && routes.any(|r| r.route.https || r.route.auth.is_some()),
        check_token: router.check_token.clone(),
        idle: settings.idle_timeout,
        head: settings.header_timeout,
        stall: settings.stall_timeout,
        hold: settings.hold_timeout,
    }
}

fn cidrs(ranges: &[spec::Cidr]) -> Vec<Cidr> {
    let convert = |range: &spec::Cidr| Cidr {
        address: range.addr,
        prefix: range.prefix,
    };
    ranges.iter().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use shoal_types::{TaskId, wire::RoutedService};

    use super::*;

    fn backend(n: u8) -> RouteBackend {
        RouteBackend {
            task: TaskId::from_random([n; 17]),
            node: NodeId::from_random([n; 17]),
            network: NetworkId::from_random([1; 17]),
            addr: Ipv4Addr::new(10, 0, 0, n),
            port: u16::from(n),
            tls: false,
        }
    }

    fn assignment(route: spec::Route, backends: Vec<RouteBackend>) -> RouterAssignment {
        let users = None;
        let service = RoutedService {
            routes: vec![RouteAssignment {
                route,
                users,
                backends,
            }],
            ..RoutedService::new(ServiceId::from_random([1; 17]), "web")
        };
        RouterAssignment {
            addresses: [(backend(1).network, Ipv4Addr::new(10, 0, 0, 99))].into(),
            services: vec![Arc::new(service)],
            ..RouterAssignment::default()
        }
    }

    #[test]
    fn unreachable_backends_are_left_out_but_silent_ones_only_while_others_remain() {
        let elsewhere = RouteBackend {
            network: NetworkId::from_random([2; 17]),
            ..backend(4)
        };
        let backends = vec![backend(1), backend(2), backend(3), elsewhere];
        let router = assignment(spec::Route::default(), backends);
        let ports = |gone: &[u8], silent: &[u8]| -> Vec<u16> {
            let gone = gone.iter().map(|n| backend(*n));
            let target = Target {
                gone: gone.map(|b| (b.network, b.addr)).collect(),
                silent: silent.iter().map(|n| backend(*n).node).collect(),
                ..Target::default()
            };
            let backends = target.table(&router).routes.remove(0).backends;
            backends.iter().map(|b| b.address.port()).collect()
        };
        assert_eq!(ports(&[], &[]), [1, 2, 3]);
        assert_eq!(ports(&[1], &[2]), [3]);
        assert_eq!(ports(&[1], &[2, 3]), [2, 3]);
    }

    #[test]
    fn forward_auth_uses_the_named_service_and_closes_the_route_in_older_workers() {
        for (address, backends) in [("web:80", Some(1)), ("web:81", None), ("other:80", None)] {
            let route = spec::Route::parse("", &format!("a.test:80,forward-auth={address}"));
            let router = assignment(route.unwrap(), vec![backend(1)]);
            let route = Target::default().table(&router).routes.remove(0);

            assert_eq!(route.auth, Some(Secret::default()));
            let service = route.forward_auth.unwrap().service;
            assert_eq!(service.map(|service| service.backends.len()), backends);
        }
    }

    #[test]
    fn a_route_whose_password_file_is_missing_admits_nobody() {
        let route = spec::Route {
            auth: Some("users".to_owned()),
            ..spec::Route::default()
        };
        let table = Target::default().table(&assignment(route, Vec::new()));
        assert_eq!(table.routes[0].auth, Some(Secret::default()));
    }
}

//! Finds the logins and address restrictions that would disappear.

use std::{collections::BTreeSet, net::IpAddr, path::Path};

use shoal_api_types::{
    convert::{container_options::port_addresses, traefik},
    wire::{PortConfig, ServiceSpec},
};
use shoal_types::spec::Route;

use super::view::View;
use crate::{
    model::{
        hazard::{Hazard, Kind},
        spec::{accepts_connections, routes},
    },
    translate::dormant,
};

fn has_login(route: &Route) -> bool {
    route.auth.is_some() || route.proxy.forward_auth.is_some()
}

/// Returns the protection of `old` that `new` lacks. Without a route, there is none.
fn lost(old: &Route, new: Option<&Route>) -> Option<&'static str> {
    let is_restricted =
        |route: &Route| !route.allow.is_empty() && route.allow.iter().all(|range| range.prefix > 0);

    if new.is_some_and(|new| new.redirect.is_some()) {
        None
    } else if has_login(old) && !new.is_some_and(has_login) {
        Some("login")
    } else {
        (is_restricted(old) && !new.is_some_and(is_restricted)).then_some("address restriction")
    }
}

/// Returns the routes that would answer a request for the host and path of `request`.
fn serving<'a>(all: &'a [(&'a str, Route)], request: &Route) -> Vec<&'a (&'a str, Route)> {
    let matching = all.iter().filter(|(_, route)| {
        let has_host = route
            .host
            .strip_prefix('*')
            .map_or(route.host == request.host, |end| {
                request.host.ends_with(end)
            });
        has_host && Path::new(&request.path).starts_with(route.path.trim_end_matches('/'))
    });
    let rank = |route: &Route| {
        (
            route.host == request.host,
            route.host.len(),
            route.path.len(),
        )
    };
    let best = matching.clone().map(|(_, route)| rank(route)).max();
    matching
        .filter(|(_, route)| Some(rank(route)) == best)
        .collect()
}

fn address(route: &Route) -> String {
    format!("{}{}", route.host, route.path.trim_end_matches('/'))
}

/// Compares the protection of each address, whichever service answers it.
pub(crate) fn routes_opened(view: &View<'_>) -> Vec<Hazard> {
    let [before, after] = [&view.before, &view.after].map(|specs| {
        specs
            .iter()
            .flat_map(|spec| {
                routes(spec)
                    .into_iter()
                    .map(|route| (spec.name.as_str(), route))
            })
            .collect::<Vec<_>>()
    });

    let mut hazards = Vec::new();
    for (_, request) in before.iter().chain(&after) {
        let old = serving(&before, request);
        let is_withdrawn = after
            .iter()
            .all(|(_, route)| address(route) != address(request));
        for (service, new) in serving(&after, request) {
            // A removed tool's path falls to a service that was public already, and lacks that tool.
            let is_known = before.iter().any(|(other, _)| other == service);
            if is_withdrawn && is_known && old.iter().all(|(other, _)| other != service) {
                continue;
            }
            if let Some(guard) = old
                .iter()
                .map(|(_, old)| lost(old, Some(new)))
                .min()
                .flatten()
            {
                let address = address(request);
                hazards.push(Hazard::new(
                    Kind::Expose,
                    &address,
                    service,
                    &format!("{address} would be served without its {guard}"),
                ));
            }
        }
    }
    hazards
}

/// Finds the public routes of a service whose Traefik labels had no effect so far.
pub(crate) fn labels_activated(old: &ServiceSpec, new: &ServiceSpec) -> Vec<Hazard> {
    if !dormant::is_dormant(old) || !dormant::has_newer_labels(new) {
        return Vec::new();
    }

    let routes = traefik::routes(&new.labels).unwrap_or_default();
    let public = routes
        .iter()
        .filter(|route| route.proxy.forward_auth.is_none());
    public
        .map(|route| {
            let (name, address) = (&new.name, address(route));
            let text = format!(
                "{name} has no route, and its Traefik labels would now publish it at {address}"
            );
            Hazard::new(Kind::Expose, &address, name, &text)
        })
        .collect()
}

/// Finds the new hosts and ports that lead around a service's protection.
pub(crate) fn service_opened(old: &ServiceSpec, new: &ServiceSpec) -> Vec<Hazard> {
    let (name, guarded, wanted) = (&new.name, routes(old), routes(new));
    let mut hazards = Vec::new();

    for route in wanted
        .iter()
        .filter(|route| guarded.iter().all(|other| other.host != route.host))
    {
        // The new host must protect each path as one of the old hosts did.
        let on_host = |all: &[Route], host: &str| -> Vec<(&str, Route)> {
            all.iter()
                .filter(|other| other.host == host && other.redirect.is_none())
                .map(|other| {
                    (
                        "",
                        Route {
                            host: "*".to_owned(),
                            ..other.clone()
                        },
                    )
                })
                .collect()
        };
        let own = on_host(&wanted, &route.host);
        let models = guarded
            .iter()
            .filter(|other| other.port == route.port && other.redirect.is_none());
        let losses = models.map(|model| {
            on_host(&guarded, &model.host)
                .iter()
                .find_map(|(_, old)| lost(old, Some(&serving(&own, old).first()?.1)))
        });
        if let Some(guard) = losses.min().flatten() {
            let text = format!(
                "{} would serve {name} without the {guard} of its other routes",
                route.host
            );
            hazards.push(Hazard::new(Kind::Expose, &route.host, name, &text));
        }
    }

    // A service that had no public route gets one at an address that it did not serve.
    let known: Vec<_> = guarded.iter().map(|route| ("", route.clone())).collect();
    for route in wanted
        .iter()
        .filter(|route| serving(&known, route).is_empty())
    {
        let models = guarded
            .iter()
            .filter(|other| other.port == route.port && other.redirect.is_none());
        if let Some(guard) = models.map(|model| lost(model, Some(route))).min().flatten() {
            let text = format!(
                "{} would serve {name} without the {guard} of its other routes",
                address(route)
            );
            hazards.push(Hazard::new(Kind::Expose, &address(route), name, &text));
        }
    }

    for port in new.ports() {
        let earlier = old
            .ports()
            .iter()
            .filter(|other| other.target_port == port.target_port);
        let guard = match earlier.map(|other| reach(old, other)).max() {
            Some(before) => (reach(new, port) > before).then_some("address restriction"),
            None if reach(new, port) == Reach::Loopback => None,
            None => guarded
                .iter()
                .filter(|route| u32::from(route.port) == port.target_port)
                .find_map(|route| lost(route, None)),
        };
        if let Some(guard) = guard {
            let text = format!(
                "port {} of {name} would be published without its {guard}",
                port.target_port
            );
            hazards.push(Hazard::new(
                Kind::Expose,
                &format!("{name}:{}", port.target_port),
                name,
                &text,
            ));
        }
    }
    hazards
}

/// Finds the ports of a database that would start to accept connections from everywhere, although
/// the file names no address. Files for development publish them to reach a local database.
pub(super) fn database_opened(
    view: &View<'_>,
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
) -> Vec<Hazard> {
    let is_open = |target: u32| {
        old.is_some_and(|old| {
            let mut ports = old.ports().iter();
            ports.any(|port| port.target_port == target && reach(old, port) == Reach::AllAddresses)
        })
    };
    let opened = new.ports().iter().filter(|port| {
        port_addresses(new, port).is_empty() && !is_open(port.target_port) && view.is_database(new)
    });

    let hazards = opened.map(|port| {
        let (name, target) = (&new.name, port.target_port);
        let number = match port.published_port {
            0 => target,
            number => number,
        };
        let text = format!(
            "port {target} of the database {name} would accept connections from any machine. \
             Other services do not need it published. Remove it, or name an address: \
             127.0.0.1:{number}:{target} for the nodes only, or 0.0.0.0:{number}:{target} for all"
        );
        Hazard::new(Kind::Expose, &format!("{name}:{target}"), name, &text)
    });
    hazards.collect()
}

/// Finds the published ports that would start to bypass a login.
pub(crate) fn logins_bypassed(old: Option<&ServiceSpec>, new: &ServiceSpec) -> Vec<Hazard> {
    let (name, known) = (&new.name, old.map(bypassing_ports).unwrap_or_default());
    bypassing_ports(new)
        .into_iter()
        .filter(|port| !known.contains(port))
        .map(|port| {
            let text = format!("port {port} of {name} would be published, which bypasses the login of its route. Remove it from ports, or publish it on 127.0.0.1");
            Hazard::new(Kind::Expose, &format!("{name}:{port}"), name, &text)
        })
        .collect()
}

/// Returns the published container ports that have a login, unless a host serves all of their
/// paths to everyone.
fn bypassing_ports(spec: &ServiceSpec) -> Vec<u32> {
    let all = routes(spec);
    let needs_login = |port: &u32| {
        let (guarded, others): (Vec<&Route>, Vec<&Route>) = all
            .iter()
            .filter(|route| u32::from(route.port) == *port && route.redirect.is_none())
            .partition(|route| has_login(route));
        let is_public = others.iter().any(|route| {
            address(route) == route.host
                && lost(route, None).is_none()
                && guarded.iter().all(|other| other.host != route.host)
        });
        !guarded.is_empty() && !is_public
    };

    spec.ports()
        .iter()
        .filter(|port| port.protocol_and_mode().0 == "tcp" && reach(spec, port) != Reach::Loopback)
        .map(|port| port.target_port)
        .filter(needs_login)
        .collect()
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    Loopback,
    SomeAddresses,
    AllAddresses,
}

fn reach(spec: &ServiceSpec, port: &PortConfig) -> Reach {
    let addresses = port_addresses(spec, port);
    if addresses.is_empty() || addresses.iter().any(IpAddr::is_unspecified) {
        Reach::AllAddresses
    } else if addresses.iter().all(IpAddr::is_loopback) {
        Reach::Loopback
    } else {
        Reach::SomeAddresses
    }
}

/// Finds a release that leaves the project without any route or published port. The checks would
/// then have no page to miss.
pub(super) fn withdrawn(view: &View<'_>) -> Option<Hazard> {
    let is_entry = |spec: &&ServiceSpec| accepts_connections(spec) && !view.is_database(spec);
    if !view.is_release || view.after.iter().any(|new| is_entry(&new)) {
        return None;
    }

    let mut entries = view.before.iter().filter(is_entry);
    let name = &entries
        .find(|old| view.after.iter().any(|new| new.name == old.name))?
        .name;
    let text = format!(
        "{name} would lose the project's last route or published port, so no visitor could reach it"
    );
    Some(Hazard::new(
        Kind::Lost,
        &format!("{name}:visitors"),
        name,
        &text,
    ))
}

/// Finds the addresses that the project would no longer serve. A restore has no file in which the
/// user could have removed them.
pub(crate) fn dropped(view: &View<'_>) -> Vec<Hazard> {
    let kept: BTreeSet<_> = view.after.iter().flat_map(entry_points).collect();
    let all = view
        .before
        .iter()
        .flat_map(|old| entry_points(old).map(|entry| (&old.name, entry)));
    all.filter(|(_, entry)| !kept.contains(entry))
        .map(|(name, entry)| {
            let subject = format!("{name}:{}", entry.trim_start_matches("port "));
            Hazard::new(
                Kind::Lost,
                &subject,
                name,
                &format!(
                    "{name} would no longer serve {entry}. Deploy again afterwards to get it back"
                ),
            )
        })
        .collect()
}

fn entry_points(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let ports = spec.ports().iter().filter(|port| port.published_port != 0);
    let urls = routes(spec).into_iter().map(|route| route.url());
    urls.chain(ports.map(|port| format!("port {}", port.published_port)))
}

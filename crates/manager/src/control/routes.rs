//! Validates a spec's routes, and the secrets that they use.

use std::{collections::BTreeSet, net::Ipv4Addr};

use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    ServiceId,
    object::{AnyNamed, Secret, Service, kind},
    spec::{Route, ServiceMode, ServiceSpec, stack_of},
    text::error_chain,
};

use super::error::ControlError;

/// Every router gets all routes and their certificates in one message.
const MAX_ROUTES: usize = 5000;
pub(super) const MAX_SECRET_BYTES: usize = 64 << 10;

type Checked = Result<(), ControlError>;

fn invalid(route: &Route, message: impl AsRef<str>) -> ControlError {
    let separator = if route.name.is_empty() { "" } else { "." };
    let label = format!("{}{separator}{}", Route::LABEL, route.name);
    ControlError::invalid(
        format!("Labels.{label}"),
        format!("invalid {label}: {}", message.as_ref()),
    )
}

/// Validates the routes of service `id`, or of a new service.
pub(super) fn validate(state: &State, id: Option<ServiceId>, spec: &ServiceSpec) -> Checked {
    let routes = &spec.extensions.routes;
    let stored = id.and_then(|id| state.service(&id));
    let stored = stored.map_or(&[][..], |service| service.routes());
    if let Some(last) = routes.last() {
        if routes.len() > Route::MAX_PER_SERVICE {
            return Err(invalid(
                last,
                format!(
                    "a service can have at most {} routes",
                    Route::MAX_PER_SERVICE
                ),
            ));
        }
        if state.route_count() - stored.len() + routes.len() > MAX_ROUTES {
            return Err(invalid(
                last,
                format!("a swarm can have at most {MAX_ROUTES} routes"),
            ));
        }
    }
    let sleeps = routes.iter().any(|route| route.idle.is_some());
    let (mut names, mut locations) = (BTreeSet::new(), BTreeSet::new());
    for route in routes {
        let forwards = route.redirect.is_none();
        let problem = if spec.mode.is_job() {
            Some("a job cannot have routes: use a replicated or global service")
        } else if forwards && spec.task.host_network {
            Some("the router cannot reach the host network: attach the service to another network")
        } else if forwards && !spec.task.has_addresses() {
            Some(
                "the service has no network of its own: remove network_mode, or put the route on the service that it names",
            )
        } else if route.https && route.host.parse::<Ipv4Addr>().is_ok() {
            Some("HTTPS needs a host name: use a name, or put http:// before the address")
        } else if !names.insert(&route.name) || !locations.insert((&route.host, &route.path)) {
            Some("another route of this service has the same name, or the same host and path")
        } else if sleeps && !matches!(spec.mode, ServiceMode::Replicated { .. }) {
            Some("idle= needs a replicated service")
        } else if sleeps && forwards != route.idle.is_some() {
            Some("set idle= on all routes of the service that do not redirect, or on none")
        } else {
            None
        };
        if let Some(problem) = problem {
            return Err(invalid(route, problem));
        }
        // A certificate that has expired must not block other updates of its service.
        if stored.contains(route) {
            continue;
        }
        // An undo may restore this service before its authentication service.
        let previous = id.and_then(|id| state.service(&id)?.previous.as_ref());
        if !previous.is_some_and(|previous| previous.spec.extensions.routes.contains(route)) {
            check_forward_auth(state, spec, route)?;
        }
        if let Some(own) = &route.cert {
            // Services switch to a new secret one after the other, so those that still have this service's old one are ignored.
            let is_old = |other: &Route| {
                stored
                    .iter()
                    .any(|old| (&old.host, &old.cert) == (&other.host, &other.cert))
            };
            let others = state
                .routes_of_host(&route.host)
                .filter(|(service, other)| Some(service.id) != id && !is_old(other));
            let same_host = others
                .map(|(_, other)| other)
                .chain(routes)
                .filter(|other| other.host == route.host);
            let mut certs = same_host.filter_map(|other| other.cert.as_ref());
            if let Some(other) = certs.find(|other| !other.eq_ignore_ascii_case(own)) {
                let message = format!(
                    "another route of {} has cert={other}, and a host has one certificate",
                    route.host
                );
                return Err(invalid(route, message));
            }
        }
        for name in route.secrets() {
            let missing = || {
                invalid(
                    route,
                    format!("secret {name} not found: create it with \"shoal secret create\""),
                )
            };
            let secret = state
                .get_by_name::<kind::Secret>(name)
                .ok_or_else(missing)?;
            check_secret(route, secret)?;
        }
    }
    Ok(state.check_routes(id, spec)?)
}

/// Stores the full name of each authentication service. A service of the same stack takes
/// precedence, and a name keeps its meaning after that service is removed.
pub fn resolve_forward_auth(state: &State, current: Option<&Service>, spec: &mut ServiceSpec) {
    let Some(stack) = stack_of(&spec.labels) else {
        return;
    };
    let own_name = &spec.name;
    let is_known = |name: &str| {
        let stored = current
            .iter()
            .flat_map(|service| &service.spec.extensions.routes);
        let mut stored = stored.filter_map(|route| route.proxy.forward_auth.as_ref());
        name == own_name
            || state.service_named(name).is_some()
            || stored.any(|auth| auth.service == name)
    };

    let routes = spec.extensions.routes.iter_mut();
    for auth in routes.filter_map(|route| route.proxy.forward_auth.as_mut()) {
        let scoped = format!("{stack}_{}", auth.service);
        // The stacks `shop` and `shop_sso` can both have a service named `shop_sso_login`.
        let is_foreign = state
            .service_named(&scoped)
            .is_some_and(|other| stack_of(&other.spec.labels) != Some(stack));
        if !is_foreign && (is_known(&scoped) || !is_known(&auth.service)) {
            auth.service = scoped;
        }
    }
}

/// Checks that routers can reach the authentication service of `route`, which belongs to `spec`.
fn check_forward_auth(state: &State, spec: &ServiceSpec, route: &Route) -> Checked {
    let Some(auth) = &route.proxy.forward_auth else {
        return Ok(());
    };
    let (name, port) = (&auth.service, auth.port);
    let named = if name.eq_ignore_ascii_case(&spec.name) {
        Some(spec)
    } else {
        state
            .service_named(name)
            .filter(|service| service.is_published())
            .map(|service| -> &ServiceSpec { &service.spec })
    };

    let problem = match named {
        Some(named) if auth.is_served_by(named) => return Ok(()),
        Some(_) => format!(
            "has no route to port {port}: correct the port, or add a route such as login.example.com:{port} to that service"
        ),
        None => {
            "does not exist: create it first, or write STACK_SERVICE for a service of another stack"
                .to_owned()
        }
    };
    Err(invalid(
        route,
        format!("service {name} of forward-auth= {problem}"),
    ))
}

/// Checks that the routes which use the name of `new` can use its content.
pub(super) fn validate_replacement(state: &State, new: &AnyNamed) -> Checked {
    let AnyNamed::Secret(secret) = new else {
        return Ok(());
    };
    if let Some(page) = state.page_route() {
        check_secret(page, secret)?;
    }
    state.routes().try_for_each(|(service, route)| {
        check_secret(route, secret).map_err(|error| {
            ControlError::invalid("Data", format!("service {}: {error}", service.spec.name))
        })
    })
}

/// Checks `secret` for each use that `route` makes of it.
pub(super) fn check_secret(route: &Route, secret: &Secret) -> Checked {
    let (name, data) = (&secret.name, &secret.body.data);
    let is_used = |option: &Option<String>| {
        option
            .as_ref()
            .is_some_and(|used| used.eq_ignore_ascii_case(name))
    };
    let (is_auth, is_cert) = (is_used(&route.auth), is_used(&route.cert));
    // Only the secrets that a dry run assumes are empty.
    if data.is_empty() || !(is_auth || is_cert) {
        return Ok(());
    }
    if data.len() > MAX_SECRET_BYTES {
        return Err(invalid(
            route,
            format!("secret {name} is larger than {MAX_SECRET_BYTES} bytes"),
        ));
    }
    if is_auth && let Some(line) = first_invalid_user(&String::from_utf8_lossy(data)) {
        let message = format!(
            "line {line} of secret {name} is not USER:HASH with a bcrypt cost from 4 to 12: create it with \"htpasswd -nB USER\""
        );
        return Err(invalid(route, message));
    }
    if is_cert && let Err(error) = shoal_acme::check_own(data, &route.host, clock::now()) {
        return Err(invalid(
            route,
            format!("secret {name}: {}", error_chain(&error)),
        ));
    }
    Ok(())
}

/// Returns the number of the first invalid line of an htpasswd file. A file without users fails in line 1.
fn first_invalid_user(text: &str) -> Option<usize> {
    let lines = (1..).zip(text.lines().map(str::trim));
    let mut users = lines
        .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
        .peekable();
    if users.peek().is_none() {
        return Some(1);
    }
    users
        .find(|(_, line)| !is_user(line))
        .map(|(number, _)| number)
}

fn is_user(line: &str) -> bool {
    let (user, hash) = line.split_once(':').unwrap_or_default();
    let parts: Vec<&str> = hash.split('$').collect();
    let ["", "2a" | "2b" | "2y", cost, digest] = parts[..] else {
        return false;
    };
    let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"./".contains(&byte);
    !user.is_empty()
        && cost.len() == 2
        && matches!(cost.parse::<u8>(), Ok(4..=12))
        && digest.len() == 53
        && digest.bytes().all(is_base64)
}

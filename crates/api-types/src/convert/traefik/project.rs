//! Completes the labels of each service with what Traefik would find elsewhere in its project.
//!
//! A stored spec then defines its routes alone, so plans and rollbacks need no other service.
//! Labels that cannot be completed stay invalid, and [`routes`] names the fault.

use std::{collections::BTreeSet, path::Path};

use shoal_types::spec::{ForwardAuth, ProxyOptions, Route};

use super::{labels::of_kind, local_name, routes};
use crate::convert::options::Labels;

pub(super) const PORT: &str = "traefik.port";

/// A service of the project.
#[derive(Debug, Clone)]
pub struct Member {
    /// The service's key in the Compose file.
    pub name: String,
    /// Its other names in the project's networks.
    pub aliases: Vec<String>,
    /// The lowest TCP port of `expose`.
    pub exposed: Option<u16>,
    /// The lowest TCP port in the container that is published.
    pub published: Option<u16>,
    pub labels: Labels,
    /// The texts of its routes that replace Traefik's labels.
    pub own_routes: Vec<String>,
    /// The choices that [`complete`] has made, for the user.
    pub notes: Vec<String>,
    /// Set by [`complete`] if the labels are valid, but would not work as they do in Traefik.
    pub fault: Option<String>,
}

/// Adds the missing middlewares and ports, and lets each login address name a service.
pub fn complete(members: &mut [Member]) {
    for step in [
        borrow_middlewares,
        resolve_aliases,
        add_port,
        resolve_urls,
        check_login_pages,
    ] {
        let project = members.to_vec();
        for member in &mut *members {
            step(member, &project);
        }
    }
}

/// Copies the middlewares that the service uses. As in Traefik, definitions that differ are void.
fn borrow_middlewares(member: &mut Member, project: &[Member]) {
    if routes(&member.labels).is_ok() {
        return;
    }

    for name in used_middlewares(member) {
        let found: BTreeSet<Labels> = project
            .iter()
            .filter_map(|other| definition(other, &name))
            .collect();
        if found.len() == 1 && definition(member, &name).is_none() {
            member.labels.extend(found.into_iter().flatten());
        }
    }
}

fn used_middlewares(member: &Member) -> BTreeSet<String> {
    of_kind(&member.labels, "routers")
        .into_iter()
        .filter(|(_, field, _)| field == "middlewares")
        .flat_map(|(.., label)| label.items().map(local_name))
        .collect()
}

fn definition(member: &Member, middleware: &str) -> Option<Labels> {
    let labels: Labels = of_kind(&member.labels, "middlewares")
        .into_iter()
        .filter(|(name, ..)| name == middleware)
        .map(|(.., label)| (label.key.to_ascii_lowercase(), label.value.to_owned()))
        .collect();
    (!labels.is_empty()).then_some(labels)
}

/// Returns the labels that hold the address of a login.
fn addresses(member: &Member) -> Labels {
    of_kind(&member.labels, "middlewares")
        .into_iter()
        .filter(|(_, field, _)| field == "forwardauth.address")
        .map(|(.., label)| (label.key.to_owned(), label.value.to_owned()))
        .collect()
}

fn parse_address(address: &str) -> Option<ForwardAuth> {
    let mut options = ProxyOptions::default();
    options.set(&format!("forward-auth={address}")).ok()?;
    options.forward_auth
}

fn set_address(member: &mut Member, key: String, address: String) {
    member.notes.push(format!(
        "The login address in the Traefik labels of {} resolves to {address}",
        member.name
    ));
    member.labels.insert(key, address);
}

fn resolve_aliases(member: &mut Member, project: &[Member]) {
    for (key, address) in addresses(member) {
        let Some(ForwardAuth {
            service,
            port,
            path,
        }) = parse_address(&address)
        else {
            continue;
        };
        let mut named = project
            .iter()
            .filter(|other| other.name == service || other.aliases.contains(&service));
        if let (Some(login), None) = (named.next(), named.next())
            && login.name != service
        {
            set_address(member, key, format!("http://{}:{port}{path}", login.name));
        }
    }
}

/// Returns the routes that the service has once its addresses are resolved, with `port` as the default.
fn forecast(member: &Member, port: Option<u16>) -> Option<Vec<Route>> {
    let mut labels = member.labels.clone();
    labels.extend(
        addresses(member)
            .into_keys()
            .map(|key| (key, "login".to_owned())),
    );
    if let Some(port) = port {
        labels
            .entry(PORT.to_owned())
            .or_insert_with(|| port.to_string());
    }
    routes(&labels).ok()
}

fn has_login(route: &Route) -> bool {
    route.proxy.forward_auth.is_some()
}

/// Traefik also reads the image's ports, which are unknown before a node has pulled it. A guess
/// could select a private port, so it is made only behind a login.
fn add_port(member: &mut Member, project: &[Member]) {
    if forecast(member, None).is_some() {
        return;
    }

    let asked = project
        .iter()
        .flat_map(addresses)
        .filter_map(|(_, address)| parse_address(&address))
        .find(|auth| auth.service == member.name);
    let known = asked.map(|auth| auth.port).or(member.exposed);
    let port = known.or(member.published).unwrap_or(80);

    // Labels with another fault get the port too, so that the error names that fault.
    let routes = forecast(member, Some(port));
    if known.is_some() || routes.iter().flatten().all(has_login) {
        member
            .labels
            .entry(PORT.to_owned())
            .or_insert_with(|| port.to_string());
        if routes.is_some() {
            member.notes.push(format!(
                "The Traefik labels of {} name no port, so its routes use port {port}. Select another with the label {PORT}",
                member.name
            ));
        }
    }
}

fn resolve_urls(member: &mut Member, project: &[Member]) {
    for (key, url) in addresses(member) {
        if parse_address(&url).is_none()
            && let Some(address) = address_behind(&url, project)
        {
            set_address(member, key, address);
        }
    }
}

/// Converts the public URL of a login. An application could answer 200 for any path, and thus
/// admit everybody. So the service must define the middleware, and must not use a login itself.
fn address_behind(url: &str, project: &[Member]) -> Option<String> {
    let rest = url
        .strip_prefix("https://")
        .or_else(|| url.strip_prefix("http://"))?;
    let (host, target) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let path = Path::new(target.split('?').next()?);

    if project.iter().any(|member| has_unknown_route(member, host)) {
        return None;
    }

    let routes_of = |member: &Member| forecast(member, None).unwrap_or_default();
    let (login, route) = project
        .iter()
        .flat_map(|member| {
            routes_of(member)
                .into_iter()
                .map(move |route| (member, route))
        })
        .filter(|(_, route)| route.host.eq_ignore_ascii_case(host) && path.starts_with(&route.path))
        .max_by_key(|(_, route)| route.path.len())?;

    let is_login =
        addresses(login).values().any(|own| own == url) && !routes_of(login).iter().any(has_login);
    // Below a route for a whole host, the path may belong to another project.
    let has_path = !route.path.is_empty() || path.parent().is_none();
    (is_login && has_path && !route.strip)
        .then(|| format!("http://{}:{}{target}", login.name, route.port))
}

/// Returns whether the service names `host` in a route that [`forecast`] does not return.
fn has_unknown_route(member: &Member, host: &str) -> bool {
    if member.own_routes.is_empty() && forecast(member, None).is_some() {
        return false;
    }

    // The rule itself may be invalid, so it is not parsed.
    of_kind(&member.labels, "routers")
        .into_iter()
        .filter(|(_, field, _)| field == "rule")
        .map(|(.., label)| label.value)
        .chain(member.own_routes.iter().map(String::as_str))
        .flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && !".-".contains(c)))
        .any(|word| word.eq_ignore_ascii_case(host))
}

/// The router requests a login's page from the login service, so `errors` must not name another.
fn check_login_pages(member: &mut Member, project: &[Member]) {
    let logins: Vec<String> = routes(&member.labels)
        .unwrap_or_default()
        .into_iter()
        .filter(|route| route.proxy.forward_auth_page.is_some())
        .filter_map(|route| Some(route.proxy.forward_auth?.service))
        .collect();
    let is_login = |other: &Member| {
        let scoped = format!("_{}", other.name);
        logins
            .iter()
            .any(|login| *login == other.name || login.ends_with(&scoped))
    };

    let used = used_middlewares(member);
    for (name, field, label) in of_kind(&member.labels, "middlewares") {
        if field != "errors.service" || !used.contains(&name) || logins.is_empty() {
            continue;
        }

        let service = local_name(label.value);
        let mut owners = project
            .iter()
            .filter(|other| {
                let defined = of_kind(&other.labels, "services");
                other.name == service || defined.iter().any(|(name, ..)| *name == service)
            })
            .peekable();
        if owners.peek().is_some() && !owners.any(is_login) {
            let reason =
                "it must name the service of forwardauth; use x-error-pages for other pages";
            member.fault = Some(label.unsupported(reason).to_string());
        }
    }
}

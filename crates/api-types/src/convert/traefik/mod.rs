//! Converts the service labels of Traefik 2 and 3 to routes.
//!
//! A label that is not implemented is an error, because a site must not be served without its login or its other middlewares.

mod labels;
mod middleware;
pub mod project;
mod rule;
#[cfg(test)]
mod tests;

use shoal_types::spec::Route;

use self::{
    labels::{Config, Label, Middleware, Router, Service},
    rule::Target,
};
use super::{
    error::Result,
    options::{Labels, invalid},
};

/// Returns whether any of the labels is Traefik's.
pub fn has_any(labels: &Labels) -> bool {
    labels::select(labels).next().is_some()
}

/// Returns the hosts in the routers' rules, even if the labels are not [complete](project).
pub fn hosts(labels: &Labels) -> Vec<String> {
    labels::of_kind(labels, "routers")
        .into_iter()
        .filter(|(_, field, _)| field == "rule")
        .flat_map(|(.., label)| rule::parse(label.value).unwrap_or_default())
        .map(|target| target.host.to_ascii_lowercase())
        .collect()
}

/// Returns a route for each host and path of each router.
pub fn routes(labels: &Labels) -> Result<Vec<Route>> {
    let config = Config::read(labels)?;
    let mut routes: Vec<Route> = Vec::new();
    // An HTTPS route also redirects HTTP, so it replaces a plain router for the same host and path.
    let mut routers: Vec<_> = config.routers.iter().collect();
    routers.sort_by_key(|(_, router)| !router.is_https);
    for (name, router) in routers {
        let missing = || invalid(&format!("traefik.http.routers.{name}.rule"), MISSING_RULE);
        let rule = router.rule.ok_or_else(missing)?;
        if !router.is_https && config.redirects(router) {
            continue;
        }
        let targets = rule::parse(rule.value).map_err(|error| invalid(rule.key, error))?;
        for (index, target) in targets.into_iter().enumerate() {
            let is_replaced = |route: &Route| {
                route.https
                    && route.host.eq_ignore_ascii_case(target.host)
                    && route.path == target.path
            };
            if !router.is_https && routes.iter().any(is_replaced) {
                continue;
            }
            if routes.len() == Route::MAX_PER_SERVICE {
                let limit = Route::MAX_PER_SERVICE;
                let fix = format!("a service can have at most {limit} routes");
                return Err(invalid(rule.key, fix));
            }
            let name = format!("traefik.{name}.{index}");
            routes.push(config.route(&name, router, rule, target)?);
        }
    }
    match (config.routers.keys().next(), config.services.keys().next()) {
        (Some(name), _) if routes.is_empty() => Err(invalid(
            &format!("traefik.http.routers.{name}.middlewares"),
            "the router only redirects to HTTPS: set its label tls=true, or add a router that has it",
        )),
        (None, Some(name)) => Err(invalid(
            &format!("traefik.http.routers.{name}.rule"),
            MISSING_RULE,
        )),
        _ => Ok(routes),
    }
}

/// Like [`routes`], but refuses the labels that nodes below the feature level `CHANGES` refuse.
pub fn routes_before_changes(labels: &Labels) -> Result<Vec<Route>> {
    const NEWER_FIELDS: [&str; 6] = [
        "errors.status",
        "forwardauth.addauthcookiestoresponse",
        "forwardauth.maxbodysize",
        "forwardauth.maxresponsebodysize",
        "headers.sslhost",
        "headers.sslredirect",
    ];

    let routes = routes(labels)?;
    let mut newer = labels::of_kind(labels, "middlewares")
        .into_iter()
        .filter(|(_, field, _)| NEWER_FIELDS.contains(&field.as_str()))
        .map(|(.., label)| label)
        .chain(
            labels::select(labels).filter(|label| label.key.eq_ignore_ascii_case(project::PORT)),
        );
    match newer.next() {
        Some(label) if labels::is_enabled(labels)? => {
            Err(label.unsupported("upgrade all nodes first, or remove it"))
        }
        _ => Ok(routes),
    }
}

const MISSING_RULE: &str = "the label is missing: set it to a rule such as Host(`example.com`)";

/// Returns the key of a service or middleware in [`Config`].
fn local_name(reference: &str) -> String {
    match reference.split_once('@') {
        Some((name, "docker" | "swarm")) => name.to_ascii_lowercase(),
        _ => reference.to_ascii_lowercase(),
    }
}

impl Config<'_> {
    fn redirects(&self, router: &Router<'_>) -> bool {
        let mut used = router.middlewares.into_iter().flat_map(Label::items);
        used.any(|name| {
            let middleware = self.middlewares.get(&local_name(name));
            matches!(middleware, Some(Middleware::RedirectToHttps))
        })
    }

    fn route(
        &self,
        name: &str,
        router: &Router<'_>,
        rule: Label<'_>,
        target: Target<'_>,
    ) -> Result<Route> {
        let (port, service) = self.service_of(router, rule)?;
        let text = format!("{}{}:{port}", target.host, target.path);
        let mut route = Route::parse(name, &text).map_err(|error| invalid(rule.key, error))?;
        (route.https, route.h2c, route.sticky) = (router.is_https, service.h2c, service.sticky);
        route.proxy.tls = service.tls;
        if let Some(priority) = router.priority
            && (route.host != Route::CATCH_ALL || priority.value != "1")
        {
            return Err(priority.unsupported(
                "the most specific route wins; only a catch-all router can have priority=1",
            ));
        }
        let Some(used) = router.middlewares else {
            return Ok(route);
        };
        for name in used.items() {
            match self.middlewares.get(&local_name(name)) {
                Some(Middleware::RedirectToHttps) => {}
                Some(Middleware::StripPrefix(prefixes)) if !route.strip => {
                    route.strip = strips(*prefixes, &route.path)?;
                }
                Some(Middleware::AllowList(ranges)) if route.allow.is_empty() => {
                    for range in ranges.items() {
                        let fix = || format!("{range:?} is not an IP address or range");
                        let range = range.parse().map_err(|_| invalid(ranges.key, fix()))?;
                        route.allow.push(range);
                    }
                }
                Some(Middleware::Options(fields)) => {
                    if !route.https {
                        middleware::check_plain(fields)?;
                    }
                    middleware::apply(fields, &mut route.proxy)?;
                }
                Some(_) => {
                    return Err(used.unsupported("a router can use each type of middleware once"));
                }
                None => {
                    let reason = format!(
                        "the middleware {name:?} is not defined in the labels of this service; copy its labels here, \
                         or define it once in the same project and use shoal deploy or shoal stack deploy"
                    );
                    return Err(used.unsupported(&reason));
                }
            }
        }
        route
            .check_proxy_options()
            .map_err(|error| invalid(used.key, error))?;
        Ok(route)
    }

    /// Returns the port and the other settings of the router's service.
    fn service_of(&self, router: &Router<'_>, rule: Label<'_>) -> Result<(u16, Service)> {
        let service = match router.service {
            Some(label) => {
                let reason = format!(
                    "the service {:?} is not defined in the labels of this service",
                    label.value
                );
                let service = self.services.get(&local_name(label.value));
                Some(service.ok_or_else(|| label.unsupported(&reason))?)
            }
            None if self.services.len() > 1 => {
                let fix = "the labels define several services: select one with the router's label service";
                return Err(invalid(rule.key, fix));
            }
            None => self.services.values().next(),
        };
        let service = service.copied().unwrap_or_default();
        let found = service.port.or(self.port).map(|port| (port, service));
        let fix = "the router has no port: set traefik.http.services.NAME.loadbalancer.server.port";
        found.ok_or_else(|| invalid(rule.key, fix))
    }
}

/// Returns whether the middleware removes `path` from each request below `path`. Traefik removes the first prefix that matches.
fn strips(prefixes: Label<'_>, path: &str) -> Result<bool> {
    let mut all = prefixes.items().map(|prefix| prefix.trim_end_matches('/'));
    let is_below = |a: &str, b: &str| a.strip_prefix(b).is_some_and(|rest| rest.starts_with('/'));
    match all.find(|prefix| path.starts_with(prefix) || is_below(prefix, path)) {
        Some(prefix) if prefix != path => {
            Err(prefixes.unsupported("only the PathPrefix of the router's rule can be stripped"))
        }
        prefix => Ok(prefix.is_some()),
    }
}

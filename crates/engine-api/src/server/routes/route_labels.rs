//! Derives the routes of a service from its labels.

use shoal_manager::{DryRun, State, resolve_forward_auth};
use shoal_types::{object::Service, spec::ServiceSpec};

use crate::{
    convert::{self, options, traefik},
    server::error::ApiResult,
    wire::Map,
};

/// Returns whether `labels` has the same route labels as `current`, in which they define no routes. Releases without routes
/// accepted any label.
fn are_inherited(current: &Service, labels: &Map) -> bool {
    current.spec.extensions.routes.is_empty()
        && options::route_labels(&current.spec.labels).eq(options::route_labels(labels))
}

/// Sets the routes of `spec`, which creates a service or replaces the spec of `current`. Returns a warning for the user.
pub(super) fn apply(
    state: &State,
    current: Option<&Service>,
    spec: &mut ServiceSpec,
) -> ApiResult<Option<String>> {
    if options::route_labels(&spec.labels).next().is_none() {
        return Ok(apply_traefik(state, current, spec)?);
    }
    let Some(current) = current.filter(|current| are_inherited(current, &spec.labels)) else {
        spec.extensions.routes = options::routes(&spec.labels)?;
        resolve_forward_auth(state, current, spec);
        let warning = "Traefik's labels and their middlewares have no effect, because the service has its own routes";
        let has_both = reads_traefik_labels(state) && traefik::has_any(&spec.labels);
        return Ok(has_both.then(|| warning.to_owned()));
    };
    // Inherited labels never block an update. They take effect as soon as the cluster accepts them.
    let mut try_routes = || -> ApiResult<()> {
        spec.extensions.routes = options::routes(&spec.labels)?;
        resolve_forward_auth(state, Some(current), spec);
        Ok(DryRun::new(state).update_service(current.id, spec.clone())?)
    };
    Ok(Some(match try_routes() {
        Ok(()) => "the shoal.route labels now publish the service: see shoal route ls".to_owned(),
        Err(error) => {
            spec.extensions.routes.clear();
            format!("the shoal.route labels have no effect: {}", error.message)
        }
    }))
}

pub(super) fn reads_traefik_labels(state: &State) -> bool {
    let cluster = state.cluster();
    cluster.is_some_and(|cluster| cluster.extensions.router.traefik_labels)
}

fn apply_traefik(
    state: &State,
    current: Option<&Service>,
    spec: &mut ServiceSpec,
) -> convert::Result<Option<String>> {
    if reads_traefik_labels(state) {
        spec.extensions.routes = traefik::routes(&spec.labels)?;
        resolve_forward_auth(state, current, spec);
        let mut routes = spec.extensions.routes.iter();
        let narrower = routes.find(|route| {
            (!route.allow.is_empty() || route.proxy.forward_auth.is_some())
                && !route.path.is_empty()
        });
        return Ok(narrower.map(|route| {
            let path = &route.path;
            let check = if route.allow.is_empty() { "login" } else { "allow list" };
            format!("the {check} of {path} protects {path} and the paths below it; unlike in Traefik, it does not protect {path}.php")
        }));
    }
    let loses_routes = current.is_some_and(has_traefik_routes) && traefik::has_any(&spec.labels);
    let warning = "the routes of the service were removed, because Traefik's labels are disabled: \
                   enable them with shoal router update --traefik-labels, and update the service";
    Ok(loses_routes.then(|| warning.to_owned()))
}

fn has_traefik_routes(service: &Service) -> bool {
    !service.spec.extensions.routes.is_empty()
        && options::route_labels(&service.spec.labels).next().is_none()
}

/// Names the services whose routes change at their next update, after Traefik's labels were enabled or disabled.
pub(super) fn traefik_warnings(state: &State, is_enabled: bool) -> Vec<String> {
    let warning = |service: &Service| {
        let spec = &service.spec;
        let effect = if !is_enabled {
            has_traefik_routes(service).then(|| "loses its routes at its next update".to_owned())?
        } else if !spec.extensions.routes.is_empty() {
            return None;
        } else {
            match traefik::routes(&spec.labels) {
                Ok(routes) if routes.is_empty() => return None,
                Ok(_) => "gets its routes at its next update".to_owned(),
                Err(error) => format!("cannot be updated with its current labels: {error}"),
            }
        };
        Some(format!("service {} {effect}", spec.name))
    };
    state.services().filter_map(|s| warning(s)).collect()
}

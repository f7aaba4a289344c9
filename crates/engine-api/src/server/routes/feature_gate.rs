//! Refuses requests for new features on the manager that receives them, while a node is too old.
//!
//! The leader's store makes the same check, but the leader may be the old node. It would store an option as a plain label
//! without effect, or answer a new route with "page not found".

use axum::{
    Extension,
    response::{IntoResponse, Response},
};
use shoal_api_types::convert::options;
use shoal_types::{
    format::FeatureLevel,
    spec::{ContainerOptions, Route, is_plugin, size_quota},
};

use super::route_labels;
use crate::{
    server::{
        backend::Backend, body::Json, error::ApiResult, forward::leader_proxy::LeaderRequest,
        query::Query,
    },
    swarm::ControlError,
    wire::{self, json},
};

/// Forwards a request that always needs [`FeatureLevel::DATA`].
pub(crate) async fn data(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::DATA)?;
    leader.send().await
}

/// Forwards a request that always needs [`FeatureLevel::ROUTES`].
pub(crate) async fn routes(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::ROUTES)?;
    leader.send().await
}

/// Forwards a request that always needs [`FeatureLevel::OPERATIONS`].
pub(crate) async fn operations(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::OPERATIONS)?;
    leader.send().await
}

/// Forwards a request that always needs [`FeatureLevel::PROJECTS`].
pub(crate) async fn projects(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::PROJECTS)?;
    leader.send().await
}

/// Forwards the router's settings. Those for load balancers need [`FeatureLevel::HOSTING`].
pub(crate) async fn router_settings(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::ROUTES)?;
    let spec = json::from_slice::<wire::RouterSpec>(leader.body()).unwrap_or_default();
    if spec.listener.unwrap_or_default() != wire::ListenerSpec::default() {
        require(&backend, FeatureLevel::HOSTING)?;
    }
    leader.send().await
}

/// Forwards a request that always needs [`FeatureLevel::HOSTING`].
pub(crate) async fn hosting(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::HOSTING)?;
    leader.send().await
}

/// Forwards a request that always needs [`FeatureLevel::WORKFLOWS`].
pub(crate) async fn workflows(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::WORKFLOWS)?;
    leader.send().await
}

/// Forwards the request for the list of routes. While a node lacks routes, the list is empty.
pub(crate) async fn route_list(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    if require(&backend, FeatureLevel::ROUTES).is_err() {
        return Ok(Json(Vec::<wire::Route>::new()).into_response());
    }
    leader.send().await
}

/// Forwards a read that only the leader must support, so that it works while other nodes are too old.
pub(crate) async fn overview(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    let response = leader.send().await?;
    if response.status() == http::StatusCode::NOT_FOUND {
        require(&backend, FeatureLevel::OPERATIONS)?;
    }
    Ok(response)
}

/// Forwards a new token. One for previews needs [`FeatureLevel::WORKFLOWS`].
pub(crate) async fn token(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    require(&backend, FeatureLevel::OPERATIONS)?;
    let spec = json::from_slice::<wire::TokenSpec>(leader.body()).unwrap_or_default();
    if spec
        .allow
        .iter()
        .any(|text| matches!(text.parse(), Ok(shoal_types::Allow::Fork(_))))
    {
        require(&backend, FeatureLevel::CHANGES)?;
    }
    if spec.stack.contains(',') {
        require(&backend, FeatureLevel::LIFECYCLE)?;
    }
    if spec.stack.ends_with('*') || spec.stack_lifetime != 0 {
        require(&backend, FeatureLevel::WORKFLOWS)?;
    }
    leader.send().await
}

/// Forwards the update of a secret or config.
pub(crate) async fn replacement(
    backend: Backend,
    query: Query,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    if query.flag("replace") {
        require(&backend, FeatureLevel::DATA)?;
    }
    leader.send().await
}

/// Forwards the spec of the swarm.
pub(crate) async fn options(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    check_options(&backend, leader.body())?;
    let spec = json::from_slice::<wire::SwarmSpec>(leader.body()).unwrap_or_default();
    match spec.task_defaults.log_limit {
        Some(0) => require(&backend, FeatureLevel::GUARDS)?,
        Some(_) => require(&backend, FeatureLevel::CHANGES)?,
        None => {}
    }
    if spec.encryption_config.encrypt_traffic == Some(true) {
        require(&backend, FeatureLevel::HOSTING)?;
    }
    leader.send().await
}

/// Requires [`FeatureLevel::DATA`] if the JSON of a service's or the swarm's spec has a label that is an option.
pub(super) fn check_options(backend: &Backend, spec: &[u8]) -> ApiResult<()> {
    let has_options = || {
        json::from_slice::<wire::Labelled>(spec).is_ok_and(|spec| options::has_any(&spec.labels))
    };
    match require(backend, FeatureLevel::DATA) {
        Err(error) if has_options() => Err(error),
        _ => Ok(()),
    }
}

/// Requires the level of the routes if the spec has route labels that its service does not have yet.
pub(super) fn check_routes(backend: &Backend, spec: &wire::ServiceSpec) -> ApiResult<()> {
    if options::has_response_options(&spec.labels) {
        return require(backend, FeatureLevel::WORKFLOWS);
    }
    if options::route_labels(&spec.labels).next().is_none() {
        return Ok(());
    }
    let state = backend
        .membership
        .control()
        .map(|control| control.local_state());
    let current = state
        .as_ref()
        .and_then(|state| state.service_named(&spec.name));
    if current.is_some_and(|current| route_labels::are_inherited(current, &spec.labels)) {
        return Ok(());
    }
    let routes = options::routes(&spec.labels).unwrap_or_default();
    let texts = options::route_labels(&spec.labels).map(|(_, text)| Route::syntax_level(text));
    let level = routes.iter().map(Route::level).chain(texts).max();
    require(backend, level.unwrap_or(FeatureLevel::ROUTES))
}

/// Requires [`FeatureLevel::OPERATIONS`] if the spec has the label for autoscaling or for the discover socket, and
/// [`FeatureLevel::PROJECTS`] if it asks for Compose's behaviour.
pub(super) fn check_operations(backend: &Backend, spec: &wire::ServiceSpec) -> ApiResult<()> {
    if spec.labels.contains_key(options::COMPOSE) {
        return require(backend, FeatureLevel::PROJECTS);
    }
    if spec
        .labels
        .keys()
        .any(|label| ContainerOptions::is_label(label))
    {
        return require(backend, FeatureLevel::PROJECTS);
    }
    if spec.labels.contains_key(options::AUTOSCALE) || spec.labels.contains_key(options::SOCKET) {
        return require(backend, FeatureLevel::OPERATIONS);
    }
    Ok(())
}

/// Requires [`FeatureLevel::NETWORKS`] if the spec mounts a volume that has a plugin or a size quota.
/// A protected volume requires [`FeatureLevel::STORAGE`].
pub(super) fn check_volumes(backend: &Backend, spec: &wire::ServiceSpec) -> ApiResult<()> {
    if spec.protects_volumes() {
        return require(backend, FeatureLevel::STORAGE);
    }

    let containers = spec.task_template.container_spec.iter();
    let mut drivers = containers
        .flat_map(|container| &container.mounts)
        .filter_map(|mount| mount.volume_options.as_ref()?.driver_config.as_ref());
    if drivers
        .any(|driver| is_plugin(&driver.name) || matches!(size_quota(&driver.options), Ok(Some(_))))
    {
        return require(backend, FeatureLevel::NETWORKS);
    }
    Ok(())
}

/// Requires [`FeatureLevel::CHANGES`] for a cache option of a log driver that has no cache. Older
/// nodes would fail to start the tasks.
pub(super) fn check_logs(backend: &Backend, spec: &wire::ServiceSpec) -> ApiResult<()> {
    if let Some(driver) = &spec.task_template.log_driver
        && matches!(driver.name.as_str(), "json-file" | "local")
        && driver.options.keys().any(|key| key.starts_with("cache-"))
    {
        return require(backend, FeatureLevel::CHANGES);
    }
    Ok(())
}

pub(super) fn require(backend: &Backend, level: FeatureLevel) -> ApiResult<()> {
    if let Some(control) = backend.membership.control() {
        let admitted = control.local_state().admit(level);
        admitted.map_err(ControlError::from)?;
    }
    Ok(())
}

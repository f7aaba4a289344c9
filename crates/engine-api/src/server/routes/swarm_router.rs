//! The routes of the cluster, and the router's settings and access log. Docker lacks these endpoints.

use std::time::Duration;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{StatusCode, header};
use shoal_engine::clock::now;
use shoal_types::{
    object::{AcmeSettings, ListenerSettings, RouterSettings, kind},
    spec::stack_of,
};

use super::{route_labels, route_status};
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire,
};

pub(crate) async fn routes(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<Vec<wire::Route>>> {
    let manager = backend.manager()?;
    let filters = query.filters(&["host", "service", "stack"])?;
    let state = manager.state().await?;
    let wanted = state.routes().filter(|(service, route)| {
        let stack = stack_of(&service.spec.labels);
        caller.sees(&service.spec.labels)
            && filters.any("host", |host| host.eq_ignore_ascii_case(&route.host))
            && filters.any("service", |name| {
                name == service.spec.name || name == service.id.as_str()
            })
            && filters.exact("stack", stack.unwrap_or_default())
    });
    let (certificates, now) = (route_status::OwnCertificates::of(&state), now());
    let routes = wanted
        .map(|(service, route)| route_status::route(&state, &certificates, service, route, now))
        .map(|route| redact::route(&caller, route));

    let page = state.page_route().filter(|page| {
        caller.stack().is_none()
            && filters.any("host", |host| host.eq_ignore_ascii_case(&page.host))
            && ["service", "stack"]
                .iter()
                .all(|key| filters.get(key).is_empty())
    });
    let page = page.map(|page| route_status::page(&state, page, now));
    Ok(Json(routes.chain(page).collect()))
}

/// Ends the backoff of the certificate of `host`, if the caller has a route for that host.
pub(crate) async fn retry(backend: Backend, caller: Caller, query: Query) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let host = query.text("host").to_ascii_lowercase();
    let is_routed = state
        .routes()
        .any(|(service, route)| route.host == host && caller.sees(&service.spec.labels));
    let is_page = caller.is_admin() && state.page_route().is_some_and(|page| page.host == host);
    if !is_routed && !is_page {
        let message = format!("invalid host {host:?}: expected the host of one of your routes");
        return Err(ApiError::bad_request(message).with_field("host"));
    }

    let stored = state.get_by_name::<kind::Certificate>(&host);
    if let Some(changed) = stored.and_then(|stored| shoal_manager::end_backoff(stored, now())) {
        manager
            .update_named(changed.meta.version, changed.into())
            .await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn inspect(backend: Backend) -> ApiResult<Json<wire::Router>> {
    let state = backend.manager()?.state().await?;
    let cluster = state.cluster().ok_or_else(ApiError::no_swarm)?;
    let nodes = state.router_nodes().map(|node| wire::RouterNode {
        id: node.id.to_string(),
        hostname: node.description.hostname.clone(),
        addr: node.status.addr.clone(),
        error: route_status::node_error(node)
            .unwrap_or_default()
            .to_owned(),
    });
    let local_ca = cluster.extensions.router_keys.local_ca.as_ref();
    Ok(Json(wire::Router {
        version: convert::version(&cluster.meta),
        spec: spec(
            cluster.extensions.router.clone(),
            &cluster.extensions.router_listener,
        ),
        check_token: shoal_manager::check_token(&state),
        nodes: nodes.collect(),
        local_ca: local_ca.map(|ca| ca.chain.clone()).unwrap_or_default(),
    }))
}

pub(crate) async fn update(
    backend: Backend,
    query: Query,
    Json(spec): Json<wire::RouterSpec>,
) -> ApiResult<Json<wire::RouterUpdated>> {
    let manager = backend.manager()?;
    let version = query.version("router")?;
    let state = manager.basis().await?;
    let cluster = state.cluster().ok_or_else(ApiError::no_swarm)?;
    let warnings = (spec.traefik_labels != cluster.extensions.router.traefik_labels)
        .then(|| route_labels::traefik_warnings(&state, spec.traefik_labels));
    let listener = match &spec.listener {
        Some(listener) => listener_settings(listener),
        None => cluster.extensions.router_listener.clone(),
    };
    manager
        .update_router(version, settings(spec), listener)
        .await?;
    Ok(Json(wire::RouterUpdated { warnings }))
}

/// Streams this node's access log, which has one JSON object per line.
pub(crate) async fn logs(backend: Backend, query: Query) -> ApiResult<Response> {
    let tail = match query.text("tail") {
        "" | "all" => None,
        text => Some(text.parse().map_err(|_| {
            let message = format!("invalid tail {text:?}: expected a number of lines or all");
            ApiError::bad_request(message).with_field("tail")
        })?),
    };
    let chunks = backend.membership.router_log(tail, query.flag("follow"));
    let headers = [(header::CONTENT_TYPE, "application/x-ndjson")];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

fn spec(settings: RouterSettings, listener: &ListenerSettings) -> wire::RouterSpec {
    let acme = settings.acme;
    wire::RouterSpec {
        constraints: settings.constraints,
        traefik_labels: settings.traefik_labels,
        trusted_proxies: settings.trusted_proxies,
        access_log: settings.access_log,
        listener: Some(listener_spec(listener)),
        acme: wire::AcmeSpec {
            directory: acme.directory,
            roots: acme.roots,
            email: acme.email,
            eab_key_id: acme.eab_key_id,
            eab_secret: acme.eab_secret,
            dns: acme.dns,
            resolver: acme.resolver,
        },
    }
}

fn settings(spec: wire::RouterSpec) -> RouterSettings {
    let acme = spec.acme;
    RouterSettings {
        constraints: spec.constraints,
        traefik_labels: spec.traefik_labels,
        trusted_proxies: spec.trusted_proxies,
        access_log: spec.access_log,
        acme: AcmeSettings {
            directory: acme.directory,
            roots: acme.roots,
            email: acme.email,
            eab_key_id: acme.eab_key_id,
            eab_secret: acme.eab_secret,
            dns: acme.dns,
            resolver: acme.resolver,
        },
    }
}

fn listener_spec(settings: &ListenerSettings) -> wire::ListenerSpec {
    let nanos = |timeout: Option<Duration>| timeout.map_or(0, convert::nanos);
    wire::ListenerSpec {
        health_path: settings.health_path.clone(),
        default_cert: settings.default_cert.clone(),
        idle_timeout: nanos(settings.idle_timeout),
        header_timeout: nanos(settings.header_timeout),
        stall_timeout: nanos(settings.stall_timeout),
        hold_timeout: nanos(settings.hold_timeout),
    }
}

fn listener_settings(spec: &wire::ListenerSpec) -> ListenerSettings {
    // A negative timeout becomes zero, which the manager refuses.
    let timeout =
        |nanos: i64| (nanos != 0).then(|| Duration::from_nanos(nanos.max(0).unsigned_abs()));
    ListenerSettings {
        health_path: spec.health_path.clone(),
        default_cert: spec.default_cert.clone(),
        idle_timeout: timeout(spec.idle_timeout),
        header_timeout: timeout(spec.header_timeout),
        stall_timeout: timeout(spec.stall_timeout),
        hold_timeout: timeout(spec.hold_timeout),
    }
}

//! Serves the part of a network request that concerns the receiving node: its local networks, and its containers that are
//! attached to swarm networks.

use std::sync::Arc;

use axum::{
    Extension,
    body::Body,
    extract::{Path, Request},
    response::{IntoResponse, Response},
};
use http::{HeaderValue, Method, StatusCode, Uri, header};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::json;
use shoal_engine::network::{BRIDGE, LocalDriver, LocalNetwork, NetworkError};
use shoal_types::{
    object::Network,
    spec::{NetworkSpec, STACK_LABEL},
};

use super::{
    swarm::removal_timeout,
    view::{ListFilter, PruneFilter},
};
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::{Json, read},
        error::{ApiError, ApiResult},
        forward::leader_proxy::{LeaderRequest, is_short},
        query::Query,
        router::Router,
        routes::containers::network_members,
        version::ApiVersion,
    },
    wire::{self, json},
};

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    Extension(leader): Extension<LeaderRequest>,
    query: Query,
) -> ApiResult<Response> {
    let Some(engine) = local_engine(&backend, &caller) else {
        return leader.send().await;
    };
    let add_local = |mut all: Vec<wire::NetworkInspect>| async {
        let filter = ListFilter::parse(&query)?;
        // List the local `bridge` instead of the swarm's, because two networks with that name would be ambiguous.
        all.retain(|network| network.name != BRIDGE);
        engine.network(BRIDGE).await?;
        let networks = engine.networks();
        for network in networks.list() {
            let view = redact::network(&caller, view(&backend, &network));
            let is_builtin = network.name == BRIDGE;
            let is_used = || is_builtin || !networks.members(&network.id).is_empty();
            if filter.matches(&view, is_builtin, is_used) {
                all.push(view);
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    };
    amend(&leader, add_local).await
}

pub(crate) async fn inspect(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
    Extension(router): Extension<Router>,
    caller: Caller,
    Path(reference): Path<String>,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Response> {
    if caller.stack().is_some() {
        return leader.send().await;
    }
    let add_members = |mut network: wire::NetworkInspect| async {
        network.containers = Some(network_members(&backend, &network.id).await?);
        Ok(network)
    };
    if matches!(query.text("scope"), "" | "local")
        && let Some(network) = find(&backend, &reference).await
    {
        let mut shown = add_members(redact::network(&caller, view(&backend, &network))).await?;
        if network.name == BRIDGE {
            let mtu = backend.engine.networks().default_mtu().await;
            let options = shown.options.get_or_insert_default();
            options
                .entry(NetworkSpec::MTU.to_owned())
                .or_insert_with(|| mtu.to_string());
        }
        super::usage::add_status(&mut shown, version);
        return Ok(Json(shown).into_response());
    }
    let response = amend(&leader, add_members).await?;
    // A client that creates a service first looks up the service's networks in the swarm scope. If such a network exists only
    // locally on this node, create an overlay network with the same name in the swarm.
    if response.status() == StatusCode::NOT_FOUND
        && leader.method() == Method::GET
        && query.text("scope") == "swarm"
        && let Some(local) =
            (backend.real_engine()).and_then(|engine| engine.networks().find(&reference))
    {
        if local.driver != LocalDriver::Bridge {
            let message = format!(
                "network {reference} not found in the swarm: it is local to this node, and services need a network that was created with --scope swarm"
            );
            return Err(ApiError::new(StatusCode::NOT_FOUND, message));
        }
        if router.call(caller, create_overlay(&local)).await.status() == StatusCode::CREATED {
            return amend(&leader, add_members).await;
        }
    }
    Ok(response)
}

/// Marks the request of [`create_overlay`], which reuses the name of a local network on purpose.
#[derive(Clone)]
pub(crate) struct ForService;

/// Returns a request that creates an overlay network with the settings of `local`.
fn create_overlay(local: &LocalNetwork) -> Request {
    let body = json!({
        "Name": local.name,
        "Driver": "overlay",
        "Attachable": true,
        "Internal": local.internal,
        "Labels": local.labels,
        "Options": local.options,
    });
    let mut request = Request::new(Body::from(body.to_string()));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static("/networks/create");
    let json = HeaderValue::from_static("application/json");
    request.headers_mut().insert(header::CONTENT_TYPE, json);
    request.extensions_mut().insert(ForService);
    request
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Extension(leader): Extension<LeaderRequest>,
    for_service: Option<Extension<ForService>>,
) -> ApiResult<Response> {
    let Ok(request) = json::from_slice::<wire::NetworkCreate>(leader.body()) else {
        return leader.send().await;
    };
    let (Some(engine), Some(driver)) = (
        local_engine(&backend, &caller),
        convert::local_driver(&request),
    ) else {
        // A stack may replace a Compose project whose local networks still exist.
        let may_share_name = for_service.is_some() || request.labels.contains_key(STACK_LABEL);
        let local = local_engine(&backend, &caller)
            .and_then(|engine| engine.networks().find(&request.name));
        if !may_share_name
            && local.is_some_and(|local| local.name == request.name && local.name != BRIDGE)
        {
            return Err(NetworkError::Exists(request.name).into());
        }

        return leader.send().await;
    };
    let (new, warning) = convert::new_network(request, driver)?;
    if let Some(control) = backend.membership.control()
        && control.local_state().network_named(&new.name).is_some()
    {
        return Err(NetworkError::Exists(new.name).into());
    }
    let network = engine.networks().create(new).await?;
    record_event(&backend, "create", &network);
    let id = network.id.clone();
    let created = wire::NetworkCreated { id, warning };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

pub(crate) async fn remove(
    backend: Backend,
    caller: Caller,
    Extension(mut leader): Extension<LeaderRequest>,
    Path(reference): Path<String>,
) -> ApiResult<Response> {
    let (Some(engine), Some(network)) = (
        local_engine(&backend, &caller),
        find(&backend, &reference).await,
    ) else {
        if let Some(control) = backend.membership.control() {
            leader.extend_timeout(removal_timeout(&control.local_state()));
        }
        return leader.send().await;
    };
    engine.networks().remove(&network.id).await?;
    record_event(&backend, "destroy", &network);
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Removes the local networks that no running or stopped container uses. On a manager, the leader prunes the swarm's networks
/// first.
pub(crate) async fn prune(
    backend: Backend,
    Extension(leader): Extension<LeaderRequest>,
    query: Query,
) -> ApiResult<Response> {
    let Some(engine) = backend.real_engine() else {
        return leader.send().await;
    };
    let prune_local = |mut pruned: wire::NetworksPruned| async {
        let filter = PruneFilter::parse(&query)?;
        for network in engine.networks().list() {
            if network.name != BRIDGE
                && network.driver != LocalDriver::ConfigOnly
                && !engine.uses_network(&network.id)
                && filter.matches(&network.labels, network.created)
                && engine.networks().remove(&network.id).await.is_ok()
            {
                record_event(&backend, "destroy", &network);
                let deleted = pruned.deleted.get_or_insert_default();
                deleted.push(network.name.clone());
            }
        }
        Ok(pruned)
    };
    if backend.membership.control().is_none() {
        let pruned = prune_local(wire::NetworksPruned::default()).await?;
        backend.journal.note_pruned("network", 0);
        return Ok(Json(pruned).into_response());
    }
    amend(&leader, prune_local).await
}

/// Returns the engine, unless the caller is limited to a stack. Such a caller has no access to local networks.
fn local_engine(backend: &Backend, caller: &Caller) -> Option<shoal_engine::Engine> {
    backend.real_engine().filter(|_| caller.stack().is_none())
}

/// Sends the request to the leader and, if it succeeds, applies `change` to the JSON body of the response.
async fn amend<T, F>(leader: &LeaderRequest, change: impl FnOnce(T) -> F) -> ApiResult<Response>
where
    T: DeserializeOwned + Serialize,
    F: Future<Output = ApiResult<T>>,
{
    let response = leader.send().await?;
    let has_json = response.status() == StatusCode::OK && leader.method() != Method::HEAD;
    if !has_json || !is_short(response.body()) {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    let value = json::from_slice(&read(body).await?)?;
    let body = json::to_bytes(&change(value).await?);
    Ok(Response::from_parts(head, body.into()))
}

/// Finds a local network. `bridge` means the local one even in a swarm, as in Docker.
async fn find(backend: &Backend, reference: &str) -> Option<Arc<LocalNetwork>> {
    let engine = backend.real_engine()?;
    if is_bridge(backend, reference) {
        return engine.network(BRIDGE).await.ok();
    }
    engine.networks().find(reference)
}

/// Returns the swarm's `bridge` network, on a manager. It is shown together with the local `bridge` as one network, under the
/// swarm's ID.
fn swarm_bridge(backend: &Backend) -> Option<Arc<Network>> {
    let state = backend.membership.control()?.local_state();
    state.network_named(BRIDGE).cloned()
}

pub(super) fn is_bridge(backend: &Backend, reference: &str) -> bool {
    reference == BRIDGE
        || swarm_bridge(backend).is_some_and(|network| network.id.as_str() == reference)
}

fn view(backend: &Backend, network: &LocalNetwork) -> wire::NetworkInspect {
    let mut view = convert::local_network(network);
    if network.name == BRIDGE
        && let Some(swarm) = swarm_bridge(backend)
    {
        let swarm = convert::network_inspect(&swarm);
        view.id = swarm.id;
        view.created = swarm.created;
        let options = view.options.get_or_insert_default();
        options.extend(swarm.options.unwrap_or_default());
    }
    view
}

fn record_event(backend: &Backend, action: &'static str, network: &LocalNetwork) {
    let attributes = [
        ("name", network.name.as_str()),
        ("type", network.driver.name()),
    ];
    backend
        .journal
        .note("network", action, &network.id, attributes);
}

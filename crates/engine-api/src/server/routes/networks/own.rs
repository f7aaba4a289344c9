//! This node's part of the networks: its local networks, which it answers for itself, and its own containers in those
//! of the swarm.

use std::sync::Arc;

use axum::{
    body::Body,
    extract::{Path, State},
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::{Method, StatusCode, header, request::Parts};
use http_body::Body as _;
use serde_json::json;
use shoal_engine::{
    NetworkRequest,
    network::{BRIDGE, LocalNetwork, NetworkError},
};
use shoal_types::object::Network;

use super::{FILTERS, is_wanted, members};
use crate::{
    convert,
    engine::SwarmState,
    server::{
        Engine,
        body::{BODY_LIMIT, Json, read},
        error::{ApiError, ApiResult},
        find,
        query::{self, Query},
        routes::now,
    },
    wire::{self, json},
};

/// The answer to a request that is about this node's own networks alone.
pub(crate) async fn answer(engine: &Engine, request: &Parts, body: &Bytes) -> Option<Response> {
    let own = engine.local.own()?;
    let (reference, None) = reference(request)? else {
        return None;
    };
    let query = Query::parse(request.uri.query().unwrap_or_default());
    match (&request.method, reference) {
        (&Method::POST, "create") => {
            let request: wire::NetworkCreate = json::from_slice(body).ok()?;
            let is_own = matches!(request.driver.as_str(), "" | "default" | "bridge")
                && matches!(request.scope.as_str(), "" | "local")
                && !request.ingress;
            if !is_own {
                return None;
            }
            Some(create(engine, &own, request).await.into_response())
        }
        // The managers' part is added by `completed`.
        (&Method::POST, "prune") if engine.local.control().is_none() => {
            let pruned = Json(wire::NetworksPruned::default());
            Some(completed(engine, request, pruned.into_response()).await)
        }
        (&Method::GET | &Method::HEAD, _) => {
            if !matches!(query.text("scope"), "" | "local") {
                return None;
            }
            let network = named(engine, &own, reference).await?;
            Some(inspect(engine, &network).await.into_response())
        }
        (&Method::DELETE, _) => {
            let network = named(engine, &own, reference).await?;
            let removed = own.networks().remove(&network.id).await;
            Some(match removed {
                Ok(()) => {
                    note(engine, "destroy", &network);
                    StatusCode::NO_CONTENT.into_response()
                }
                Err(error) => ApiError::from(error).into_response(),
            })
        }
        _ => None,
    }
}

/// What follows `/networks/` in the path, up to the next slash, and what comes then.
fn reference(request: &Parts) -> Option<(&str, Option<&str>)> {
    let mut segments = request.uri.path().split('/').filter(|s| !s.is_empty());
    let is_network = segments.next() == Some("networks");
    let reference = segments.next().filter(|_| is_network)?;
    Some((reference, segments.next()))
}

/// The local network that a request means. `bridge` is the node's own, as in Docker, in a swarm too.
async fn named(
    engine: &Engine,
    own: &shoal_engine::Engine,
    reference: &str,
) -> Option<Arc<LocalNetwork>> {
    let reference = query::of_path(reference);
    if is_bridge(engine, &reference) {
        return own.network(BRIDGE).await.ok();
    }
    own.networks().find(&reference)
}

/// The swarm's network `bridge`, on a manager. Each node's own is its part of it, so both are shown as one, which has the
/// swarm's id wherever an id is named.
fn of_swarm(engine: &Engine) -> Option<Arc<Network>> {
    let state = engine.local.control()?.local_state();
    state.network_named(BRIDGE).cloned()
}

fn is_bridge(engine: &Engine, reference: &str) -> bool {
    reference == BRIDGE || of_swarm(engine).is_some_and(|network| network.id.as_str() == reference)
}

/// One of this node's own networks as it is listed and inspected.
fn shown(engine: &Engine, network: &LocalNetwork) -> wire::NetworkInspect {
    let mut shown = convert::bridge_network(network);
    if network.name == BRIDGE
        && let Some(of_swarm) = of_swarm(engine)
    {
        let of_swarm = convert::network_inspect(&of_swarm);
        shown.id = of_swarm.id;
        shown.created = of_swarm.created;
        let options = shown.options.get_or_insert_default();
        options.extend(of_swarm.options.unwrap_or_default());
    }
    shown
}

async fn create(
    engine: &Engine,
    own: &shoal_engine::Engine,
    request: wire::NetworkCreate,
) -> ApiResult<Response> {
    let (new, warning) = convert::new_network(request)?;
    if let Some(control) = engine.local.control()
        && control.local_state().network_named(&new.name).is_some()
    {
        return Err(NetworkError::Exists(new.name).into());
    }
    let network = own.networks().create(new).await?;
    note(engine, "create", &network);
    let created = wire::NetworkCreated {
        id: network.id.clone(),
        warning,
    };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

async fn inspect(engine: &Engine, network: &LocalNetwork) -> ApiResult<Json<wire::NetworkInspect>> {
    let containers = engine.local.containers().await?;
    let shown = shown(engine, network);
    Ok(Json(wire::NetworkInspect {
        containers: Some(members(&shown.id, &containers)),
        ..shown
    }))
}

fn note(engine: &Engine, action: &'static str, network: &LocalNetwork) {
    let attributes = [("name", network.name.as_str()), ("type", "bridge")];
    engine
        .journal
        .note("network", action, &network.id, attributes);
}

/// Puts this node's part into what the managers answered: its own networks in lists, and its own containers in a network,
/// where the leader knows its own ones only.
pub(crate) async fn completed(engine: &Engine, request: &Parts, response: Response) -> Response {
    let mut segments = request.uri.path().split('/').filter(|s| !s.is_empty());
    let path = (segments.next(), segments.next(), segments.next());
    if response.status() != StatusCode::OK || path.0 != Some("networks") {
        return response;
    }
    let is_short = |bytes| bytes <= BODY_LIMIT as u64;
    if !response.body().size_hint().exact().is_some_and(is_short) {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let body = match read(body).await {
        Ok(body) => body,
        Err(error) => return error.into_response(),
    };
    let query = Query::parse(request.uri.query().unwrap_or_default());
    let whole = match (&request.method, path.1, path.2) {
        (&Method::GET, None, _) => with_own(engine, &query, &body).await,
        (&Method::GET, Some(_), None) => with_members(engine, &body).await,
        (&Method::POST, Some("prune"), None) => with_pruned(engine, &query, &body).await,
        _ => Ok(body.clone()),
    };
    match whole {
        Ok(whole) => {
            head.headers.remove(header::CONTENT_LENGTH);
            Response::from_parts(head, Body::from(whole))
        }
        Err(error) => error.into_response(),
    }
}

async fn with_own(engine: &Engine, query: &Query, body: &Bytes) -> ApiResult<Bytes> {
    let mut all: Vec<wire::NetworkInspect> = json::from_slice(body)?;
    let Some(own) = engine.local.own() else {
        return Ok(body.clone());
    };
    let filters = query.filters(FILTERS)?;
    let dangling = filters.flag("dangling")?;
    // Two of the name would be in the way of everybody who asks for it.
    all.retain(|network| network.name != BRIDGE);
    own.network(BRIDGE).await?;
    let networks = own.networks();
    let shown = networks.list().into_iter().filter_map(|network| {
        let shown = shown(engine, &network);
        let is_builtin = network.name == BRIDGE;
        let is_used = || is_builtin || !networks.members(&network.id).is_empty();
        is_wanted(&filters, dangling, &shown, is_builtin, &is_used).then_some(shown)
    });
    all.extend(shown.collect::<Vec<_>>());
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(json::to_bytes(&all))
}

async fn with_members(engine: &Engine, body: &Bytes) -> ApiResult<Bytes> {
    let mut network: wire::NetworkInspect = json::from_slice(body)?;
    let containers = engine.local.containers().await?;
    network.containers = Some(members(&network.id, &containers));
    Ok(json::to_bytes(&network))
}

/// Removes the node's networks that no container uses, running or not.
async fn with_pruned(engine: &Engine, query: &Query, body: &Bytes) -> ApiResult<Bytes> {
    let mut pruned: wire::NetworksPruned = json::from_slice(body)?;
    let Some(own) = engine.local.own() else {
        return Ok(body.clone());
    };
    let filters = query.filters(&["label", "label!", "until"])?;
    let until = filters.until(now())?;
    for network in own.networks().list() {
        let is_wanted = network.name == BRIDGE
            || own.uses_network(&network.id)
            || !filters.labels("label", &network.labels)
            || filters.spares("label!", &network.labels)
            || until.is_some_and(|until| network.created > until);
        if !is_wanted && own.networks().remove(&network.id).await.is_ok() {
            note(engine, "destroy", &network);
            pruned
                .deleted
                .get_or_insert_default()
                .push(network.name.clone());
        }
    }
    Ok(json::to_bytes(&pruned))
}

/// A network that services name and only this node has: the swarm gets one of that name, whose creation this asks for.
pub(crate) fn counterpart(engine: &Engine, request: &Parts, response: &Response) -> Option<Bytes> {
    let (reference, None) = reference(request)? else {
        return None;
    };
    let query = Query::parse(request.uri.query().unwrap_or_default());
    let is_asked = request.method == Method::GET
        && query.text("scope") == "swarm"
        && response.status() == StatusCode::NOT_FOUND;
    let network = is_asked
        .then(|| engine.local.own())??
        .networks()
        .find(reference)?;
    let wanted = json!({
        "Name": network.name,
        "Driver": "overlay",
        "Attachable": true,
        "Internal": network.internal,
        "Labels": network.labels,
        "Options": network.options,
    });
    Some(wanted.to_string().into())
}

pub(crate) async fn connect(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    Json(request): Json<wire::NetworkConnect>,
) -> ApiResult<StatusCode> {
    let mut wish = convert::wish(id, request.endpoint_config.unwrap_or_default())?;
    locate(&engine, &mut wish).await?;
    let own = engine.changing(&request.container).await?;
    own.connect(&request.container, &wish).await?;
    Ok(StatusCode::OK)
}

pub(crate) async fn disconnect(
    State(engine): State<Engine>,
    Path(network): Path<String>,
    Json(request): Json<wire::NetworkDisconnect>,
) -> ApiResult<StatusCode> {
    if find::own_network(&network).is_some_and(|network| network.name == "none") {
        let own = engine.changing(&request.container).await?;
        own.leave_none(&request.container).await?;
        return Ok(StatusCode::OK);
    }
    let mut left = NetworkRequest {
        network,
        ..NetworkRequest::default()
    };
    // A container can leave a network that is gone, as are those of a swarm that the node has left.
    let located = locate(&engine, &mut left).await;
    let disconnected = async {
        let own = engine.changing(&request.container).await?;
        Ok(own.disconnect(&request.container, &left.network).await?)
    };
    if let Err(error) = disconnected.await {
        return Err(located.err().unwrap_or(error));
    }
    Ok(StatusCode::OK)
}

/// Finds the network that a user's container is to be in, or to leave: one of this node, else one of the swarm's.
pub(crate) async fn locate(engine: &Engine, wish: &mut NetworkRequest) -> ApiResult<()> {
    let own = engine.own()?;
    if is_bridge(engine, &wish.network) {
        BRIDGE.clone_into(&mut wish.network);
        return Ok(());
    }
    if own.networks().find(&wish.network).is_some() {
        return Ok(());
    }
    let forbidden = |message| Err(ApiError::new(StatusCode::FORBIDDEN, message));
    if let Some(network) = find::own_network(&wish.network) {
        return forbidden(format!(
            "container cannot be disconnected from {0} network or connected to {0} network",
            network.name
        ));
    }
    if !matches!(engine.local.swarm(), SwarmState::Active(_)) {
        return Err(ApiError::not_found("network", &wish.network));
    }
    wish.of_swarm = true;
    // Other nodes do not know all networks. Their managers are asked when the container starts.
    let Some(control) = engine.local.control() else {
        return Ok(());
    };
    let newest = control.state().await.ok();
    let is_newest = newest.is_some();
    let state = newest.unwrap_or_else(|| control.local_state());
    let network = match find::network(&state, &wish.network) {
        Ok(network) => network,
        Err(error) if is_newest => return Err(error),
        // A manager that does not lead may not have heard of it yet.
        Err(_) => return Ok(()),
    };
    if !network.spec.attachable {
        return forbidden(format!(
            "could not attach to network {}: it is for services only; make it with --attachable",
            network.spec.name
        ));
    }
    wish.network = network.id.to_string();
    Ok(())
}

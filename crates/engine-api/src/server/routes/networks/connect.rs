//! Connects containers to networks and disconnects them.

use axum::extract::Path;
use http::StatusCode;
use shoal_engine::{
    NetworkRequest,
    network::{BRIDGE, Scope},
};

use super::node::is_bridge;
use crate::{
    convert,
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
    },
    swarm::SwarmState,
    wire,
};

pub(crate) async fn connect(
    backend: Backend,
    Path(id): Path<String>,
    Json(request): Json<wire::NetworkConnect>,
) -> ApiResult<StatusCode> {
    let mut endpoint = convert::network_request(id, request.endpoint_config.unwrap_or_default())?;
    locate(&backend, &mut endpoint).await?;
    let engine = backend.require_standalone(&request.container).await?;
    engine.connect(&request.container, &endpoint).await?;
    Ok(StatusCode::OK)
}

pub(crate) async fn disconnect(
    backend: Backend,
    Path(network): Path<String>,
    Json(request): Json<wire::NetworkDisconnect>,
) -> ApiResult<StatusCode> {
    if find::builtin_network(&network).is_some_and(|network| network.name == "none") {
        let engine = backend.require_standalone(&request.container).await?;
        engine.leave_none(&request.container).await?;
        return Ok(StatusCode::OK);
    }
    // Such a task leaves its networks by itself, and the removal of a network waits for that.
    if request.force && is_stopping_task(&backend, &request.container).await {
        return Ok(StatusCode::OK);
    }

    let mut left = NetworkRequest {
        network: network.clone(),
        ..NetworkRequest::default()
    };
    // A container can leave a network that no longer exists, for example after the node has left its swarm.
    let located = locate(&backend, &mut left).await;
    let disconnected = async {
        let engine = backend.require_standalone(&request.container).await?;
        Ok::<_, ApiError>(
            engine
                .disconnect(&request.container, &left.network, &network)
                .await?,
        )
    };
    if let Err(error) = disconnected.await {
        // A task's container is refused for its own reason, whatever the network.
        let is_task = error.status == StatusCode::CONFLICT;
        return Err(located.err().filter(|_| !is_task).unwrap_or(error));
    }
    Ok(StatusCode::OK)
}

/// Whether the container belongs to a task that this manager no longer wants to run.
async fn is_stopping_task(backend: &Backend, reference: &str) -> bool {
    let (Ok(container), Some(control)) = (
        backend.engine.inspect(reference).await,
        backend.membership.control(),
    ) else {
        return false;
    };
    let state = control.local_state();
    let mut wanted = state
        .tasks()
        .filter(|task| task.desired.wants_run() && state.service(&task.service).is_some());
    container.is_managed && !wanted.any(|task| task.id.container() == container.id())
}

/// Resolves the network that a standalone container joins or leaves. A local network takes precedence over the swarm's.
pub(crate) async fn locate(backend: &Backend, endpoint: &mut NetworkRequest) -> ApiResult<()> {
    let engine = backend.require_real_engine()?;
    if is_bridge(backend, &endpoint.network) {
        BRIDGE.clone_into(&mut endpoint.network);
        BRIDGE.clone_into(&mut endpoint.name);
        return Ok(());
    }
    if let Some(network) = engine.networks().find(&endpoint.network) {
        endpoint.name.clone_from(&network.name);
        return Ok(());
    }
    let forbidden = |message| Err(ApiError::new(StatusCode::FORBIDDEN, message));
    if let Some(network) = find::builtin_network(&endpoint.network) {
        return forbidden(format!(
            "container cannot be disconnected from {0} network or connected to {0} network",
            network.name
        ));
    }
    if !matches!(backend.membership.swarm(), SwarmState::Active(_)) {
        return Err(ApiError::not_found("network", &endpoint.network));
    }
    endpoint.scope = Scope::Swarm;
    // A worker does not know every network, so it asks the managers later, when the container starts.
    let Some(control) = backend.membership.control() else {
        return Ok(());
    };
    let newest = control.state().await.ok();
    let is_newest = newest.is_some();
    let state = newest.unwrap_or_else(|| control.local_state());
    let network = match find::network(&state, &endpoint.network) {
        Ok(network) => network,
        Err(error) if is_newest => return Err(error),
        // This manager may be a follower that has not applied the network's creation yet.
        Err(_) => return Ok(()),
    };
    if !network.spec.attachable {
        return forbidden(format!(
            "could not attach to network {}: it is for services only; create it with --attachable",
            network.spec.name
        ));
    }
    endpoint.network = network.id.to_string();
    endpoint.name.clone_from(&network.spec.name);
    Ok(())
}

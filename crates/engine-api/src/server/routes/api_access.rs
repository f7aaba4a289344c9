//! The port on which all managers accept tokens.

use shoal_manager::projects::stacks::is_down;

use crate::{
    server::{backend::Backend, body::Json, error::ApiResult},
    wire,
};

pub(crate) async fn inspect(backend: Backend) -> ApiResult<Json<wire::ApiAccess>> {
    let state = backend.manager()?.state().await?;
    let managers = state
        .nodes()
        .filter(|node| node.manager.is_some())
        .map(|node| {
            let listeners = &node.description.extensions.api_listeners;
            wire::ApiListener {
                hostname: node.description.hostname.clone(),
                addr: node.status.addr.clone(),
                is_down: is_down(&state, node.id),
                port: listeners.port,
                error: listeners.error.clone(),
                configured_port: listeners.configured,
            }
        });

    Ok(Json(wire::ApiAccess {
        port: state
            .cluster()
            .map_or(0, |cluster| cluster.extensions.api_port),
        managers: managers.collect(),
    }))
}

pub(crate) async fn update(backend: Backend, Json(access): Json<wire::ApiAccess>) -> ApiResult<()> {
    let manager = backend.manager()?;
    Ok(manager.set_api_port(access.port).await?)
}

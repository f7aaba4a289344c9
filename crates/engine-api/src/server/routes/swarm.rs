//! Creates, joins, updates, unlocks and leaves a swarm.

use super::swarm_input::{init_request, join_request, settings};
use crate::{
    convert,
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    swarm::{ControlError, Rotation, SwarmState},
    wire,
};

pub(crate) async fn inspect(backend: Backend) -> ApiResult<Json<wire::Swarm>> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let cluster = state.cluster().ok_or_else(ApiError::no_swarm)?;
    let swarm = backend.managed_swarm()?;
    let shown = |token: String| {
        if token.is_empty() {
            wire::NO_JOIN_TOKEN.to_owned()
        } else {
            token
        }
    };
    let tokens = wire::JoinTokens {
        worker: shown(swarm.tokens.worker),
        manager: shown(swarm.tokens.manager),
    };
    Ok(Json(convert::swarm(cluster, &swarm.trust_root, tokens)))
}

pub(crate) async fn init(
    backend: Backend,
    Json(request): Json<wire::InitRequest>,
) -> ApiResult<Json<String>> {
    let node = if !request.force_new_cluster {
        require_no_swarm(&backend)?;
        backend.membership.init(init_request(request)?).await?
    } else if matches!(backend.membership.swarm(), SwarmState::Locked) {
        return Err(ApiError::locked());
    } else {
        super::swarm_force::force_new_cluster(&backend, &request).await?
    };
    backend.journal.catch_up().await;
    Ok(Json(node.to_string()))
}

pub(crate) async fn join(
    backend: Backend,
    Json(request): Json<wire::JoinRequest>,
) -> ApiResult<()> {
    // A member may join again to repair its addresses or its certificate.
    let is_manager = match backend.membership.swarm() {
        SwarmState::Active(swarm) => swarm.control.is_some(),
        SwarmState::Locked => return Err(already_member()),
        _ => false,
    };
    if is_manager && request.advertise_addr.is_empty() && request.data_path_addr.is_empty() {
        return Err(already_member());
    }

    backend.membership.join(join_request(request)?).await?;
    backend.journal.catch_up().await;
    Ok(())
}

/// A node must leave its swarm before it creates another, even if it cannot participate in the old one.
fn require_no_swarm(backend: &Backend) -> ApiResult<()> {
    if matches!(backend.membership.swarm(), SwarmState::Inactive) {
        return Ok(());
    }
    Err(already_member())
}

fn already_member() -> ApiError {
    ApiError::unavailable(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm \
         and join another one.",
    )
}

pub(crate) async fn leave(backend: Backend, query: Query) -> ApiResult<()> {
    if query.flag("retired") {
        return super::retirement::leave(&backend).await;
    }
    // A server that has joined again since its retirement, or that now runs alone, is in use.
    let was_retired = tokio::fs::remove_file(super::retirement::marker(&backend))
        .await
        .is_ok();

    let force = query.flag("force");
    match backend.membership.swarm() {
        SwarmState::Inactive if was_retired => return Ok(()),
        SwarmState::Inactive => {
            return Err(ApiError::unavailable("This node is not part of a swarm"));
        }
        // Docker's message.
        SwarmState::Locked if !force => {
            return Err(ApiError::unavailable(
                "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.",
            ));
        }
        _ => {}
    }
    backend.membership.leave(force).await?;

    if let Err(error) = tokio::fs::write(leave_marker(&backend), "").await {
        tracing::warn!(%error, "failed to record that this node has left its swarm");
    }
    Ok(())
}

fn leave_marker(backend: &Backend) -> std::path::PathBuf {
    super::retirement::marker(backend).with_file_name("left-swarm")
}

/// Tells a former member, which clients may still take for their cluster, from a standalone node.
pub(super) fn has_left(backend: &Backend) -> bool {
    matches!(backend.membership.swarm(), SwarmState::Inactive) && leave_marker(backend).exists()
}

pub(crate) async fn update(
    backend: Backend,
    query: Query,
    Json(spec): Json<wire::SwarmSpec>,
) -> ApiResult<()> {
    let control = backend.manager()?;
    let version = query.version("swarm")?;
    let which = Rotation {
        worker: query.flag("rotateWorkerToken"),
        manager: query.flag("rotateManagerToken"),
        unlock_key: query.flag("rotateManagerUnlockKey"),
    };

    let state = control.state().await?;
    let current = state.cluster().ok_or_else(ApiError::no_swarm)?;
    let current = convert::swarm_spec(current);
    let wanted = settings(&spec)?;
    if which == Rotation::default() {
        control.update_cluster(version, wanted).await?;
        return Ok(());
    }
    if wanted == settings(&current)? {
        control.rotate(version, which).await?;
        return Ok(());
    }
    control.update_cluster(version, wanted).await?;
    // The request has now had an effect, so it must not be retried automatically.
    let rotate = async {
        loop {
            let state = control.basis().await?;
            let version = state.cluster().map(|cluster| cluster.meta.version);
            let version = version.unwrap_or_default();
            match control.rotate(version, which).await {
                // The client did not choose this version, so a conflict is retried.
                Err(ControlError::OutOfSequence { .. }) => {}
                done => return done.map(drop),
            }
        }
    };
    rotate.await.map_err(|error: ControlError| {
        ApiError::from(error).after_effect(
            "updated the swarm settings, but failed to rotate the join tokens or the unlock key",
        )
    })
}

pub(crate) async fn reset_clock(backend: Backend) -> ApiResult<()> {
    Ok(Box::pin(backend.manager()?.reset_clock()).await?)
}

/// The key is empty if autolock is disabled.
pub(crate) async fn unlock_key(backend: Backend) -> ApiResult<Json<wire::UnlockKey>> {
    let state = backend.manager()?.state().await?;
    let cluster = state.cluster().ok_or_else(ApiError::no_swarm)?;
    let key = cluster.unlock_key.as_ref();
    let unlock_key = key.map_or_else(String::new, convert::unlock_key);
    Ok(Json(wire::UnlockKey { unlock_key }))
}

pub(crate) async fn unlock(
    backend: Backend,
    Json(request): Json<wire::UnlockKey>,
) -> ApiResult<()> {
    if !matches!(backend.membership.swarm(), SwarmState::Locked) {
        backend.manager()?;
        let message = "swarm is not locked";
        return Err(ApiError::new(http::StatusCode::CONFLICT, message));
    }
    let key = convert::parse_unlock_key(&request.unlock_key);
    let key = key.ok_or_else(|| {
        let message = "swarm could not be unlocked: invalid key provided";
        ApiError::new(http::StatusCode::UNAUTHORIZED, message)
    })?;
    backend.membership.unlock(key).await?;
    backend.journal.catch_up().await;
    Ok(())
}

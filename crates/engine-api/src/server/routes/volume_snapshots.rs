//! The snapshots and restores of volumes. Docker lacks these endpoints.

use axum::extract::Path;
use shoal_manager::{
    RestorePoint, RestoreRequest, Snapshots, State, access::Target, volume_services,
};
use shoal_types::object::{NodeState, OperationPhase};

use super::swarm_volumes::volume_node;
use crate::{
    server::{
        access::auth::{Caller, Permission},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
    },
    wire,
};

pub(crate) async fn list(
    backend: Backend,
    Path(name): Path<String>,
) -> ApiResult<Json<wire::SnapshotList>> {
    let control = backend.manager()?;
    let listed = control.volume_snapshots(&name).await?;
    Ok(Json(show(&control.local_state(), listed)))
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    Json(request): Json<wire::SnapshotCreate>,
) -> ApiResult<Json<Vec<wire::VolumeSnapshot>>> {
    let control = backend.manager()?;
    let created = if !request.before_migration {
        // These snapshots never expire, and only an administrator can remove them.
        caller.authorize(Permission::Admin, Target::Cluster)?;
        control.create_snapshot(&name, &request.name).await?
    } else if request.name.is_empty() {
        control
            .snapshot_before_migration(&name, caller.stack())
            .await?
    } else {
        return Err(ApiError::bad_request("BeforeMigration excludes Name").with_field("Name"));
    };
    Ok(Json(show(&control.local_state(), created).snapshots))
}

pub(crate) async fn remove(
    backend: Backend,
    Path((name, snapshot)): Path<(String, String)>,
) -> ApiResult<()> {
    Ok(backend.manager()?.remove_snapshot(&name, &snapshot).await?)
}

/// Starts a restore, and returns without waiting for it.
pub(crate) async fn restore(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    Json(body): Json<wire::RestoreRequest>,
) -> ApiResult<Json<wire::RestorePlan>> {
    let control = backend.manager()?;
    let state = control.basis().await?;
    let request = RestoreRequest {
        target: if body.target.is_empty() {
            name.clone()
        } else {
            body.target
        },
        source: name,
        from: body.from,
        at: body.at.and_then(|at| at.0),
        may_replace: body.replace,
        node: match body.node.as_str() {
            "" => None,
            reference => Some(find::node(&state, reference)?.id),
        },
        is_dry_run: query.flag("dryRun"),
    };
    let plan = control.restore_volume(&request).await?;

    let record = state.volume(&request.target);
    let mut shown = wire::RestorePlan {
        epoch: plan.epoch,
        node: volume_node(&state, plan.node),
        created: plan.point.time().into(),
        services: record.map_or_else(Vec::new, |volume| volume_services(&state, volume)),
        other_volumes: plan.companions,
        host_path: record
            .and_then(|volume| volume.extensions.host_path.as_ref())
            .map(|path| path.display().to_string())
            .unwrap_or_default(),
        volume: request.target,
        ..wire::RestorePlan::default()
    };
    match plan.point {
        RestorePoint::Snapshot(_, snapshot) => shown.snapshot = snapshot.name,
        RestorePoint::Backup(backup) => shown.backup = backup.id,
    }
    Ok(Json(shown))
}

pub(crate) async fn restore_status(
    backend: Backend,
    Path(name): Path<String>,
) -> ApiResult<Json<wire::RestoreStatus>> {
    let control = backend.manager()?;
    let state = control.state().await?;
    let volume = state
        .volume(&name)
        .ok_or_else(|| ApiError::not_found("volume", &name))?;

    let mut status = wire::RestoreStatus::default();
    // An overridden operation resumes when its successor fails, whose client needs the error.
    let outcome = volume.extensions.outcome.as_deref();
    let running = volume.extensions.operation.as_deref();
    let Some(operation) = running.filter(|own| outcome.is_none_or(|last| last.epoch < own.epoch))
    else {
        let outcome = outcome.ok_or_else(|| ApiError::not_found("restore", &name))?;
        status.epoch = outcome.epoch;
        status.error = outcome.error.clone().unwrap_or_default();
        return Ok(Json(status));
    };

    (status.epoch, status.phase) = (operation.epoch, operation.phase.as_str().to_owned());
    match (operation.phase, state.node(&operation.node)) {
        (OperationPhase::Staging, _) => {
            let progress = control.restore_progress(&name);
            (status.bytes, status.total_bytes) = (progress.bytes, progress.total_bytes);
        }
        (OperationPhase::Installing, Some(node))
            if node.status.state == NodeState::Down && volume.body.home == Some(node.id) =>
        {
            let node = &node.description.hostname;
            status.error = format!("node {node} is down, and completes it when it returns");
        }
        _ => {}
    }
    Ok(Json(status))
}

pub(crate) async fn cancel_restore(backend: Backend, Path(name): Path<String>) -> ApiResult<()> {
    Ok(backend.manager()?.cancel_restore(&name).await?)
}

fn show(state: &State, mut listed: Snapshots) -> wire::SnapshotList {
    listed.found.sort_by_key(|(_, snapshot)| snapshot.created);
    let snapshots = listed
        .found
        .into_iter()
        .map(|(node, snapshot)| wire::VolumeSnapshot {
            volume: snapshot.volume,
            name: snapshot.name,
            created: snapshot.created.into(),
            node: volume_node(state, node),
        });
    wire::SnapshotList {
        snapshots: snapshots.collect(),
        errors: listed.errors.into_iter().map(|(_, error)| error).collect(),
    }
}

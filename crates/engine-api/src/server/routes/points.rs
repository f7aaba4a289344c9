//! The restore points of projects. See [`shoal_manager::projects::points`].

use axum::extract::Path;
use shoal_manager::{
    access::forks::check_copy,
    projects::{
        points::{Listed, Request, Selector},
        stacks::is_down,
    },
};
use shoal_types::object::{Deployer, PointCause, RestorePhase};

use super::{
    deployments::{check_stack, check_text},
    restore_hazards,
};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire,
};

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<wire::RestorePointList>> {
    check_stack(&caller, "name", &stack)?;
    let control = backend.manager()?;
    let state = control.state().await?;
    let (points, error) = Box::pin(control.list_points(&state, &stack)).await;

    Ok(Json(wire::RestorePointList {
        points: points.into_iter().rev().map(show).collect(),
        error: error.unwrap_or_default(),
    }))
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::RestorePointCreated>> {
    check_stack(&caller, "name", &stack)?;
    let control = backend.manager()?;
    let point = Box::pin(control.take_point(&stack, query.flag("all")))
        .await?
        .unwrap_or_default();

    Ok(Json(wire::RestorePointCreated {
        id: point.id,
        volumes: point.volumes.into_keys().collect(),
        missing: point.missing,
    }))
}

/// Starts a restore, and returns without waiting for it.
pub(crate) async fn restore(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
    Json(body): Json<wire::ProjectRestoreRequest>,
) -> ApiResult<Json<wire::ProjectRestorePlan>> {
    check_stack(&caller, "name", &stack)?;
    check_text("Point", &body.point)?;
    check_text("User", &body.user)?;
    let request = Request {
        stack,
        selector: selector(&body)?,
        allows_partial: body.partial,
        requester: Deployer {
            user: body.user,
            token: caller.token_name().unwrap_or_default().to_owned(),
        },
        is_data_only: body.data_only,
    };

    start(&backend, &caller, &request, &body.accept, &query).await
}

/// Starts to replace the data of a project with that of a fork, or to undo that.
pub(crate) async fn copy(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
    Json(body): Json<wire::DataCopyRequest>,
) -> ApiResult<Json<wire::ProjectRestorePlan>> {
    check_stack(&caller, "name", &stack)?;
    check_text("Fork", &body.fork)?;
    check_text("User", &body.user)?;
    let fork = Some(body.fork).filter(|name| !name.is_empty());
    let token = caller.token_name().unwrap_or_default();
    if !caller.is_admin() {
        let state = backend.manager()?.state().await?;
        check_copy(&state, token, &stack, fork.as_deref())?;
    }

    let request = Request {
        stack,
        selector: fork.map_or(Selector::Undo, Selector::Donated),
        allows_partial: false,
        requester: Deployer {
            user: body.user,
            token: token.to_owned(),
        },
        is_data_only: true,
    };
    start(&backend, &caller, &request, &body.accept, &query).await
}

async fn start(
    backend: &Backend,
    caller: &Caller,
    request: &Request,
    accepted: &[String],
    query: &Query,
) -> ApiResult<Json<wire::ProjectRestorePlan>> {
    let (control, mut hazards) = (backend.manager()?, Vec::new());
    let mut plan = Box::pin(control.plan_restore(request)).await?;
    if let Some(confinement) = caller.confinement() {
        let state = control.local_state();
        (plan.volumes.iter()).try_for_each(|own| confinement.extra_copy(&state, own))?;
    }
    if plan.restore.is_none() {
        hazards = restore_hazards::find(backend, request, &plan).await?;
        if !query.flag("dryRun") {
            restore_hazards::check(&hazards, accepted)?;
            Box::pin(control.start_restore(request, &mut plan)).await?;
        }
    }

    let shown = if caller.is_admin() {
        &plan.services[..]
    } else {
        &[]
    };
    Ok(Json(wire::ProjectRestorePlan {
        id: plan.restore.map(|id| id.to_string()).unwrap_or_default(),
        point: show(plan.point),
        changes: plan.lines,
        services: plan.services.iter().map(|own| own.id.to_string()).collect(),
        specs: restore_hazards::specs(shown),
        hazards: Some(hazards),
    }))
}

fn selector(body: &wire::ProjectRestoreRequest) -> ApiResult<Selector> {
    let given = [
        (!body.point.is_empty()).then(|| Selector::Id(body.point.clone())),
        body.at.map(|at| Selector::At(at.0.unwrap_or_default())),
        body.undo.then_some(Selector::Undo),
        (body.rollback || body.deployment.is_some()).then_some(Selector::Rollback(body.deployment)),
    ];

    let mut given = given.into_iter().flatten();
    match (given.next(), given.next()) {
        (first, None) => Ok(first.unwrap_or(Selector::Newest)),
        _ => Err(
            ApiError::bad_request("set only one of Point, At, Undo and Rollback")
                .with_field("Point"),
        ),
    }
}

pub(crate) async fn status(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<wire::ProjectRestoreStatus>> {
    check_stack(&caller, "name", &stack)?;
    let control = backend.manager()?;
    let state = control.state().await?;
    let record = state.restore_of(&stack);
    let record = record.ok_or_else(|| ApiError::not_found("restore", &stack))?;

    let progress = &record.progress;
    let phase = match progress.phase {
        RestorePhase::Staging => "staging",
        RestorePhase::Stopping => "stopping",
        RestorePhase::Installing => "installing",
        RestorePhase::Ended => "",
    };
    let downloads = || {
        progress
            .volumes
            .keys()
            .map(|name| control.restore_progress(name))
    };
    let awaited = state.nodes().filter(|node| {
        is_down(&state, node.id) && progress.volumes.values().any(|part| part.node == node.id)
    });

    Ok(Json(wire::ProjectRestoreStatus {
        id: record.id.to_string(),
        point: progress.point.clone(),
        updated_at: record.updated_at.into(),
        phase: phase.to_owned(),
        error: progress.error.clone().unwrap_or_default(),
        is_stopped: progress.stops_project(),
        down_nodes: awaited
            .map(|node| node.description.hostname.clone())
            .collect(),
        undo: progress.undo.clone().unwrap_or_default(),
        bytes: downloads().map(|own| own.bytes).sum(),
        total_bytes: downloads().map(|own| own.total_bytes).sum(),
    }))
}

pub(crate) async fn cancel(backend: Backend, Path(stack): Path<String>) -> ApiResult<()> {
    Ok(backend.manager()?.cancel_project_restore(&stack).await?)
}

fn show(point: Listed) -> wire::RestorePoint {
    let cause = match point.cause {
        PointCause::Backup => "backup",
        PointCause::Deployment | PointCause::Retry => "deployment",
        PointCause::Restore => "restore",
    };
    wire::RestorePoint {
        id: point.id,
        time: point.at.into(),
        cause: cause.to_owned(),
        is_complete: point.is_complete,
        deployment: point.deployment,
    }
}

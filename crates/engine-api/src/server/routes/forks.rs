//! The isolated copies of projects. See [`shoal_manager::projects::forks`].

use std::{collections::BTreeSet, path::PathBuf};

use axum::extract::Path;
use http::StatusCode;
use shoal_manager::{
    ControlError, State,
    access::forks::{check_creation, check_source},
    projects::{forks::Request, points::Selector},
};
use shoal_types::{
    fork::Setup,
    object::{Deployer, Fork, ForkPhase, ForkPurpose, Grant, Kind, Service},
};

use super::{
    deployments::{check_stack, check_text, recorded_spec},
    stacks::lifetime_request,
};
use crate::{
    server::{
        access::auth::{Caller, Origin},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
        query::Query,
    },
    wire::{self, json},
};

/// The most entries in a list of volumes and paths.
const MAX_NAMES: usize = 200;

/// Starts to create a fork, and returns without waiting for its data.
pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    query: Query,
    Json(body): Json<wire::ForkRequest>,
) -> ApiResult<Json<wire::ForkStatus>> {
    let control = backend.manager()?;
    let state = control.state().await?;
    let request = request(&state, &caller, &name, body)?;

    match Box::pin(control.create_fork(request, query.flag("dryRun"))).await {
        Err(ControlError::NameConflict {
            kind: Kind::Lease,
            name,
        }) => Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("project {name} is being deployed or rehearsed: try again when that has ended"),
        )),
        fork => Ok(Json(show(&state, &name, &fork?))),
    }
}

fn request(
    state: &State,
    caller: &Caller,
    name: &str,
    body: wire::ForkRequest,
) -> ApiResult<Request> {
    check_text("name", name)?;
    check_text("Source", &body.source)?;
    check_text("User", &body.user)?;
    check_text("DataFrom", &body.data_from)?;
    check_text("Point", &body.point)?;
    let donor = Some(body.data_from).filter(|name| !name.is_empty());
    let point = match (body.at, body.point) {
        (at, id) if id.is_empty() => at.map(|at| Selector::At(at.0.unwrap_or_default())),
        (None, id) => Some(Selector::Id(id)),
        (Some(_), _) => return Err(invalid("Point", "set only one of Point and At")),
    };
    let variables = body
        .environment
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    for (field, names) in [
        ("Empty", &body.empty),
        ("Extra", &body.extra),
        ("Include", &body.include),
        ("Exclude", &body.exclude),
        ("Environment", &variables),
    ] {
        if names.len() > MAX_NAMES {
            return Err(invalid(field, format!("use at most {MAX_NAMES} entries")));
        }
        names.iter().try_for_each(|own| check_text(field, own))?;
    }

    let purpose = match body.purpose.as_str() {
        "" => ForkPurpose::Debugging,
        text => ForkPurpose::parse(text)
            .ok_or_else(|| invalid("Purpose", "use debugging, preview or rehearsal"))?,
    };
    check_creation(caller.grant(), &body.source, name, purpose)?;
    if let Some(confinement) = caller.confinement() {
        body.extra
            .iter()
            .try_for_each(|own| confinement.extra_copy(state, own))?;
        body.include
            .iter()
            .chain(&donor)
            .try_for_each(|other| check_source(caller.grant(), other))?;
    }

    Ok(Request {
        name: name.to_owned(),
        source: body.source,
        purpose,
        lifetime: lifetime_request(state, caller, body.lifetime)?,
        creator: Deployer {
            user: body.user,
            token: caller.token_name().unwrap_or_default().to_owned(),
        },
        empty: body.empty,
        extra: body.extra,
        point,
        setup: Setup {
            donor,
            include: body.include,
            exclude: body.exclude,
            environment: body.environment,
        },
        allow: caller.confinement().map(|token| token.allow.to_vec()),
        to_json,
    })
}

fn to_json(state: &State, services: &[&Service]) -> String {
    let admin = Caller::new(Origin::Client, Grant::ADMIN);
    let specs: Vec<_> = services
        .iter()
        .map(|own| recorded_spec(state, &admin, own))
        .collect();
    String::from_utf8_lossy(&json::to_bytes(&specs)).into_owned()
}

pub(crate) async fn status(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<Json<wire::ForkStatus>> {
    check_stack(&caller, "name", &name)?;
    let state = backend.manager()?.state().await?;
    of_stack(&state, &name)
        .map(Json)
        .ok_or_else(|| ApiError::not_found("fork", &name))
}

pub(crate) async fn renew(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
) -> ApiResult<StatusCode> {
    check_stack(&caller, "name", &name)?;
    Box::pin(backend.manager()?.renew_fork(&name)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the status of a fork, also for some time after its removal.
pub(super) fn of_stack(state: &State, name: &str) -> Option<wire::ForkStatus> {
    let record = state.project(name)?;
    let mut shown = show(state, name, record.body.origin.as_deref()?);

    if let Some(expiry) = &record.body.expiry {
        shown.expires_at = Some(expiry.counted_at.after(expiry.remaining).into());
    }
    if let Some(removal) = &record.body.removal {
        shown.is_ready = false;
        shown.error = removal
            .cause
            .clone()
            .unwrap_or_else(|| "it has expired or was removed".to_owned());
    }
    Some(shown)
}

fn show(state: &State, name: &str, fork: &Fork) -> wire::ForkStatus {
    let volumes = fork.volumes.iter().map(|(name, volume)| wire::ForkVolume {
        name: name.clone(),
        source: volume.source.clone(),
        node: state
            .node(&volume.node)
            .map(|node| node.description.hostname.clone())
            .unwrap_or_default(),
        bytes: volume.bytes,
        replaces: volume.replaces.clone().unwrap_or_default(),
    });
    let texts =
        |paths: &BTreeSet<PathBuf>| paths.iter().map(|own| own.display().to_string()).collect();

    wire::ForkStatus {
        name: name.to_owned(),
        source: fork.source.clone(),
        purpose: fork.purpose.as_str().to_owned(),
        is_ready: fork.phase == ForkPhase::Ready,
        volumes: volumes.collect(),
        paths: texts(&fork.paths),
        restored_paths: texts(&fork.restored_paths),
        point: fork.point.iter().map(|(id, _)| id.as_str()).collect(),
        point_time: fork.point.as_ref().map(|(_, at)| (*at).into()),
        empty: fork.empty.iter().cloned().collect(),
        notes: fork.notes.clone(),
        ..wire::ForkStatus::default()
    }
}

//! Projects that follow Git or images. See [`shoal_manager::projects::follow`].

mod request;
mod response;

use axum::extract::Path;
use http::StatusCode;
use shoal_manager::{
    Confinement, Control, State,
    projects::follow::{self, Consent},
};
use tokio::sync::Semaphore;

use self::{
    request::{check_count, settings},
    response::{show, show_report},
};
use super::deployments::{check_stack, check_text};
use crate::{
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
        query::Query,
    },
    wire,
};

pub(crate) async fn status(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::FollowStatus>> {
    check_stack(&caller, "name", &stack)?;
    if !caller.sees_stack(Some(&stack)) {
        return Err(ApiError::not_found("stack", &stack));
    }
    let control = backend.manager()?;
    let mut status = show(&control, &stack).await?;

    let state = control.local_state();
    status.logins = follow::of(&state, &stack)
        .iter()
        .flat_map(|own| own.logins.keys())
        .cloned()
        .collect();
    if query.flag("access") && caller.is_admin() {
        let missing = Confinement {
            stack: &stack,
            allow: &[],
        }
        .missing_for_stack(&state);
        status.access = Some(wire::ProjectAccess {
            admin: missing.is_none(),
            allow: missing.iter().flatten().map(ToString::to_string).collect(),
        });
    }

    // A plan shows the values of variables and options.
    if !caller.sees_secrets() {
        status.output.clear();
        let last = status.last_commit.iter_mut().chain(&mut status.last_images);
        for result in last.chain(&mut status.open_images) {
            result.output.clear();
            result.error = redact::error(&caller, &result.error);
        }
    }
    Ok(Json(status))
}

pub(crate) async fn keys(
    backend: Backend,
    Path(stack): Path<String>,
    Json(body): Json<wire::FollowRequest>,
) -> ApiResult<Json<wire::FollowKeys>> {
    let control = backend.manager()?;
    let (git, fingerprint) = settings(&control, &stack, body).await?;
    Ok(Json(wire::FollowKeys {
        forge: response::forge(&control.local_state(), &git),
        deploy_key: git
            .credentials
            .key
            .map(|key| key.public)
            .unwrap_or_default(),
        host_key: git.credentials.host_key.unwrap_or_default(),
        fingerprint,
    }))
}

pub(crate) async fn plan(
    backend: Backend,
    Path(stack): Path<String>,
    Json(body): Json<wire::FollowRequest>,
) -> ApiResult<Json<wire::UpdateResult>> {
    let control = backend.manager()?;
    let commit = body.revision.clone();
    let (git, _) = settings(&control, &stack, body).await?;
    let report = Box::pin(control.plan_follow(&stack, &git, commit)).await?;
    Ok(Json(show_report(report)))
}

pub(crate) async fn start(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::FollowRequest>,
) -> ApiResult<Json<wire::FollowStatus>> {
    let control = backend.manager()?;
    check_count("Accept", &body.accept)?;
    body.accept
        .iter()
        .try_for_each(|id| check_text("Accept", id))?;
    let consent = Consent {
        revision: body.revision.clone(),
        accept: body.accept.clone(),
        ..Consent::default()
    };
    let (git, _) = settings(&control, &stack, body).await?;
    Box::pin(control.follow(&stack, &git, &consent)).await?;
    requested(&control, &caller, &stack, true).await
}

pub(crate) async fn sync(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    Json(body): Json<wire::SyncRequest>,
) -> ApiResult<Json<wire::FollowStatus>> {
    check_stack(&caller, "name", &stack)?;
    check_text("Revision", &body.revision)?;
    check_count("Accept", &body.accept)?;
    if body.revision.is_empty()
        && (body.carry_data || body.no_rehearse || body.skip_checks || !body.accept.is_empty())
    {
        return Err(invalid(
            "Revision",
            "name the revision that your decision is about",
        ));
    }

    if body.skip_checks && (!caller.is_admin() || caller.followed().is_some()) {
        let message = "access denied: skipping the checks of a commit requires the admin role";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }

    let control = backend.manager()?;
    let has_decided = body.resume || !body.revision.is_empty();
    if has_decided {
        check_may_decide(&*control.state().await?, &caller, &stack)?;
    }
    let consent = Consent {
        resume: body.resume,
        revision: body.revision,
        accept: body.accept,
        carry_data: body.carry_data,
        skips_rehearsal: body.no_rehearse,
        skips_checks: body.skip_checks,
    };
    Box::pin(control.sync(&stack, &consent)).await?;
    requested(&control, &caller, &stack, has_decided).await
}

pub(crate) async fn plan_sync(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<wire::UpdateResult>> {
    /// Each plan is a process on the leader.
    static PLANS: Semaphore = Semaphore::const_new(4);
    check_stack(&caller, "name", &stack)?;
    let control = backend.manager()?;

    // A plan builds the commit, which a pause may be meant to prevent.
    let state = control.state().await?;
    if follow::of(&state, &stack).is_some_and(|own| follow::pause_of(&state, own).is_some()) {
        check_may_decide(&state, &caller, &stack)?;
    }

    let _turn = PLANS.acquire().await;
    Ok(Json(show_report(
        Box::pin(control.plan_sync(&stack)).await?,
    )))
}

fn check_may_decide(state: &State, caller: &Caller, stack: &str) -> ApiResult<()> {
    // A deployment must not approve itself.
    if caller.followed().is_none() && follow::may_decide(state, stack, caller.grant()) {
        return Ok(());
    }
    Err(ApiError::new(
        StatusCode::FORBIDDEN,
        format!(
            "access denied: the automatic updates of {stack} have more access than you, so this decision requires the admin role"
        ),
    ))
}

/// Returns the status after a request, whose deployment the history attributes to the caller.
async fn requested(
    control: &Control,
    caller: &Caller,
    stack: &str,
    has_decided: bool,
) -> ApiResult<Json<wire::FollowStatus>> {
    let status = show(control, stack).await?;
    control.note_follow_request(
        stack,
        &status.pending,
        caller.token_name().unwrap_or_default(),
        has_decided,
    );
    Ok(Json(status))
}

pub(crate) async fn end(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<()> {
    check_stack(&caller, "name", &stack)?;
    Ok(Box::pin(backend.manager()?.unfollow(&stack)).await?)
}

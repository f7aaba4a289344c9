//! The expiry and removal of stacks. See [`shoal_manager::projects::stacks`].

use std::time::Duration;

use axum::extract::Path;
use http::StatusCode;
use shoal_manager::{
    State,
    access::Denial,
    projects::stacks::{self, Lifetime, LifetimeRequest, Remover},
};
use shoal_types::{
    object::{Expiry, kind},
    spec::{ServiceSpec, stack_of},
};

use super::deployments::check_stack;
use crate::{
    convert,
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
) -> ApiResult<Json<Vec<wire::StackStatus>>> {
    let state = backend.manager()?.state().await?;
    let visible = stacks::temporary(&state).filter(|record| caller.sees(&record.labels));
    let shown = visible.filter_map(|record| {
        let expiry = record.body.expiry.as_ref();
        let is_removing = record
            .body
            .removal
            .as_ref()
            .is_some_and(|own| !own.is_finished);
        let running = expiry.filter(|_| stacks::is_current(&state, record));
        let fork = state.fork_of(&record.name);
        (is_removing || expiry.is_some() || fork.is_some()).then(|| wire::StackStatus {
            name: record.name.clone(),
            expires_at: running.map(|own| own.counted_at.after(own.remaining).into()),
            is_removing: expiry.is_none(),
            fork_of: fork.map(|own| own.source.clone()).unwrap_or_default(),
            purpose: fork.map_or("", |own| own.purpose.as_str()).to_owned(),
        })
    });
    Ok(Json(shown.collect()))
}

pub(crate) async fn plan_expiry(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::ExpiryPlan>> {
    check_stack(&caller, "name", &name)?;
    let nanos = match query.text("lifetime") {
        "" => 0,
        text => text
            .parse()
            .map_err(|_| ApiError::bad_request("invalid lifetime: expected nanoseconds"))?,
    };

    let state = backend.manager()?.state().await?;
    let lifetime = stacks::lifetime(&state, &name, lifetime_request(&state, &caller, nanos)?)?;
    let record = state.project(&name);
    Ok(Json(wire::ExpiryPlan {
        lifetime: lifetime.map_or(0, convert::nanos),
        has_expiry: record.is_some_and(|record| record.body.expiry.is_some()),
    }))
}

pub(crate) async fn remove(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    check_stack(&caller, "name", &name)?;
    let manager = backend.manager()?;
    let remover = remover(&manager.local_state(), &caller)?;
    let accepted: Vec<String> = query.all("accept").map(str::to_owned).collect();
    manager.remove_stack(&name, remover, &accepted).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn removal(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::StackRemoval>> {
    check_stack(&caller, "name", &name)?;
    let state = backend.manager()?.state().await?;
    let mut shown = wire::StackRemoval::default();

    if query.flag("plan") {
        stacks::check_remover(&state, &name, remover(&state, &caller)?)?;
        shown.hazards = stacks::hazards(&state, &name);
        for (volume, obstacle) in stacks::forecast(&state, &name) {
            let object = format!("volume {volume}");
            match obstacle {
                Some(reason) => drop(shown.kept.insert(object, reason.to_owned())),
                None => shown.removed.push(object),
            }
        }

        let secrets = state.list::<kind::Secret>();
        let own = secrets.filter(|secret| {
            stack_of(&secret.labels) == Some(name.as_str()) && !secret.extensions.replaced
        });
        let variables = own.filter_map(|secret| secret.extensions.variable.as_ref());
        shown
            .removed
            .extend(variables.map(|variable| format!("variable {}", variable.name)));
        shown.removed.sort();
        shown.removed.dedup();
        return Ok(Json(shown));
    }

    let record = state.project(&name);
    let removal = record.and_then(|record| record.body.removal.as_ref());
    let removal = removal.ok_or_else(|| ApiError::not_found("removal", &name))?;
    shown.removed.extend(removal.removed.iter().cloned());
    shown.kept.clone_from(&removal.kept);
    shown.is_running = removal.pending.is_empty() && !removal.is_finished;

    for (id, error) in &removal.pending {
        let hostname = state.node(id).map(|node| node.description.hostname.clone());
        match hostname {
            Some(hostname) if stacks::is_down(&state, *id) => shown.down_nodes.push(hostname),
            Some(hostname) if !error.is_empty() => {
                shown.errors.insert(hostname, error.clone());
            }
            _ => shown.is_running = true,
        }
    }
    Ok(Json(shown))
}

/// Applies the rules of expiry to a new service.
pub(super) async fn admit(
    backend: &Backend,
    caller: &Caller,
    state: &State,
    spec: &ServiceSpec,
) -> ApiResult<()> {
    if let Some(stack) = stack_of(&spec.labels) {
        backend
            .manager()?
            .admit_to_stack(stack, limit(state, caller)?.is_some())
            .await?;
    }
    Ok(())
}

pub(super) fn lifetime_request(
    state: &State,
    caller: &Caller,
    nanos: i64,
) -> ApiResult<LifetimeRequest> {
    let wanted = match nanos {
        0 => Lifetime::Unchanged,
        wire::NEVER_EXPIRES => Lifetime::Unlimited,
        _ => Lifetime::Limited(checked_lifetime("Lifetime", nanos)?),
    };
    let limit = limit(state, caller)?;
    Ok(LifetimeRequest { wanted, limit })
}

pub(super) fn checked_lifetime(field: &str, nanos: i64) -> ApiResult<Duration> {
    let lifetime = u64::try_from(nanos).ok().map(Duration::from_nanos);
    lifetime
        .filter(|lifetime| (Expiry::MIN..=Expiry::MAX).contains(lifetime))
        .ok_or_else(|| {
            ApiError::bad_request("the lifetime of a stack must be from 1s to 365d")
                .with_field(field)
        })
}

/// Returns the longest lifetime that the caller's token permits.
fn limit(state: &State, caller: &Caller) -> ApiResult<Option<Duration>> {
    let (Some(name), None) = (caller.token_name(), caller.followed()) else {
        return Ok(None);
    };
    let token = state
        .get_by_name::<kind::Token>(name)
        .ok_or(Denial::UnknownToken)?;
    Ok(token.extensions.stack_lifetime)
}

fn remover(state: &State, caller: &Caller) -> ApiResult<Remover> {
    Ok(match limit(state, caller)? {
        _ if caller.is_admin() => Remover::Admin,
        Some(_) => Remover::PreviewToken,
        None => Remover::Token,
    })
}

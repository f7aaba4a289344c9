//! The handlers of configs, which also present deployments and leases as configs.
//!
//! Docker's `stack rm` removes the configs that have the stack's label, and so also the project's
//! history. Other lists show only the users' configs.

use std::sync::Arc;

use axum::{extract::Path, response::Response};
use http::StatusCode;
use shoal_manager::projects::deployments::configs;
use shoal_types::{
    object::{Kind, is_deployment_config, kind::Config},
    spec::STACK_LABEL,
};

use super::named::{self, Resource};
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

pub(crate) async fn list(backend: Backend, caller: Caller, query: Query) -> ApiResult<Response> {
    let manager = backend.manager()?;
    let filters = query.filters(Config::FILTERS)?;
    let state = manager.state().await?;
    let mut labels = filters.get("label").iter();
    let stack = labels.find_map(|label| label.strip_prefix(STACK_LABEL)?.strip_prefix('='));

    let presented = stack
        .map(|stack| configs::of_stack(&state, stack))
        .unwrap_or_default();
    let presented: Vec<_> = presented.into_iter().map(Arc::new).collect();
    let all = state.list::<Config>().chain(&presented);
    let all = all.filter(|config| stack.is_some() || !is_deployment_config(&config.labels));
    Ok(named::select(&backend, all, &filters, caller))
}

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<wire::Secret>> {
    let state = backend.manager()?.basis().await?;
    let Some((config, _)) = configs::find(&state, &id) else {
        return named::inspect::<Config>(backend, caller, Path(id)).await;
    };
    let shown = Config::inspect_as(&config, &caller);
    shown
        .map(Json)
        .ok_or_else(|| ApiError::not_found("config", &id))
}

pub(crate) async fn remove(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let Some((config, object)) = configs::find(&*manager.basis().await?, &id) else {
        return named::remove::<Config>(backend, Path(id)).await;
    };
    if let Some(confinement) = caller.confinement() {
        confinement.owned(Kind::Config, &id, &config.labels)?;
    }

    manager.remove_named(object).await?;
    Ok(StatusCode::NO_CONTENT)
}

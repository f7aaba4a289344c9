//! Holds and releases the services of a project. See [`shoal_manager::projects::holds`].

use axum::extract::Path;
use shoal_manager::projects::holds::OnHold;
use shoal_types::object::project::Hold;

use crate::server::{
    backend::Backend,
    body::Json,
    error::{ApiError, ApiResult},
    find,
    query::Query,
};

pub(crate) async fn hold(
    backend: Backend,
    Path(id): Path<String>,
    Json(hold): Json<Hold>,
) -> ApiResult<()> {
    let control = backend.manager()?;
    let id = find::service(&*control.basis().await?, &id)?.id;
    Ok(Box::pin(control.hold_service(id, &hold)).await?)
}

pub(crate) async fn release(backend: Backend, Path(id): Path<String>) -> ApiResult<()> {
    let control = backend.manager()?;
    let id = find::service(&*control.basis().await?, &id)?.id;
    Ok(Box::pin(control.release_service(id)).await?)
}

pub(super) fn of_creation(query: &Query) -> ApiResult<Option<Hold>> {
    let text = Some(query.text("hold")).filter(|text| !text.is_empty());
    let parsed = text.map(serde_json::from_str).transpose();
    parsed.map_err(|error| ApiError::bad_request(format!("invalid hold: {error}")))
}

pub(super) fn of_update(query: &Query) -> ApiResult<OnHold> {
    match query.text("hold") {
        "" => Ok(OnHold::Unknown),
        "keep" => Ok(OnHold::Keep),
        "release" => Ok(OnHold::Release),
        other => Err(ApiError::bad_request(format!(
            "invalid hold {other:?}: expected keep or release"
        ))),
    }
}

//! Creates and copies secrets. The other handlers are in [`super::named`].

use http::StatusCode;
use shoal_types::object::kind;

use super::named;
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
    },
    wire,
};

/// Creates a secret. With `copy`, it gets the content of that secret, which no client can read.
pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(mut spec): Json<wire::SecretSpec>,
) -> ApiResult<(StatusCode, Json<wire::Created>)> {
    let source = query.text("copy");
    if !source.is_empty() {
        require_admin(&caller, "copy a secret")?;
        let state = backend.manager()?.state().await?;
        spec.data
            .clone_from(&find::named::<kind::Secret>(&state, source)?.body.data);
    }
    named::create::<kind::Secret>(backend, caller, Json(spec)).await
}

pub(super) fn require_admin(caller: &Caller, action: &str) -> ApiResult<()> {
    if caller.is_admin() {
        return Ok(());
    }
    let message = format!("access denied: only an administrator can {action}");
    Err(ApiError::new(StatusCode::FORBIDDEN, message))
}

//! Receives the data of `shoal migrate`.

use axum::{
    extract::{Path, Request},
    response::{IntoResponse, Response},
};
use shoal_engine::volumes::MigrationPass;

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        hijack::hijack,
        query::Query,
    },
    wire,
};

/// `POST /volumes/{name}/receive`. Without an upgrade, it only checks the request.
pub(crate) async fn receive(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    mut request: Request,
) -> ApiResult<Response> {
    let pass = MigrationPass {
        volume: name,
        part: query.text("part").to_owned(),
        origin: query.text("origin").to_owned(),
        stack: query.text("stack").to_owned(),
        is_final: query.flag("final"),
    };
    if !(1..=64).contains(&pass.origin.len())
        || pass.stack.len() > shoal_types::spec::MAX_STACK_NAME
    {
        return Err(ApiError::bad_request(
            "origin is required, and origin and stack may have at most 64 bytes",
        ));
    }

    let engine = backend.engine.clone();
    let (free_bytes, exists) = engine.check_migration(&pass)?;
    let upgraded = hijack(&mut request, false, move |client| async move {
        engine.receive_migration(pass, client).await;
    });
    Ok(upgraded.unwrap_or_else(|| Json(wire::VolumeSpace { free_bytes, exists }).into_response()))
}

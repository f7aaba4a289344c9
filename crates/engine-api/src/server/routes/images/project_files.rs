//! Receives the [files of a project](shoal_types::project_files) from `shoal deploy`.

use axum::body::Body;
use http::StatusCode;
use shoal_engine::image::{Digest, Hasher, ProjectFiles};
use shoal_types::spec::MAX_STACK_NAME;
use shoal_types::text::error_chain;
use tokio::fs::File;
use tokio_stream::StreamExt as _;
use tokio_util::io::ReaderStream;

use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::{Json, reader},
        error::{ApiError, ApiResult},
        query::Query,
        routes::secrets::require_admin,
    },
    wire,
};

/// Returns the ID of the image of an archive that this manager has already received.
pub(crate) async fn find(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<wire::Committed>> {
    let files = identity(&backend, &caller, &query, query.text("digest"))?;
    let image = backend.engine.images().claim_project_files(&files).await;
    let image = image.ok_or_else(|| ApiError::not_found("archive", files.digest.as_str()))?;
    let id = image.to_string();
    Ok(Json(wire::Committed { id }))
}

/// Stores an archive as an image, and returns its ID.
pub(crate) async fn store(
    backend: Backend,
    caller: Caller,
    query: Query,
    body: Body,
) -> ApiResult<Json<wire::Committed>> {
    if !query.text("copy").is_empty() {
        return copy(&backend, &caller, &query).await;
    }

    let files = identity(&backend, &caller, &query, query.text("digest"))?;
    let images = backend.engine.images();
    let stored = if query.flag("times") {
        let content = images.claim_project_files(&files).await;
        let content = content.and_then(|id| images.get(id.as_str()).ok());
        let content =
            content.ok_or_else(|| ApiError::not_found("archive", files.digest.as_str()))?;
        images
            .store_project_times(files, &content, reader(body))
            .await
    } else {
        images.store_project_files(files, reader(body)).await
    };
    let id = stored.map_err(|error| ApiError::bad_request(error_chain(&error)))?;
    Ok(Json(wire::Committed { id: id.to_string() }))
}

/// Stores the archive of another stack's image, which only that stack's tasks may use.
async fn copy(
    backend: &Backend,
    caller: &Caller,
    query: &Query,
) -> ApiResult<Json<wire::Committed>> {
    require_admin(caller, "copy the files of a stack")?;
    let (images, source) = (backend.engine.images(), query.text("copy"));
    let image = images.get(source).ok();
    let path = image.and_then(|image| images.project_archive(&image, image.files_stack()?));
    let path = path.ok_or_else(|| ApiError::not_found("archive", source))?;

    let unreadable = |error: std::io::Error| {
        let message = format!("failed to read archive {source}: {error}");
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    };
    let mut hasher = Hasher::default();
    let mut chunks =
        ReaderStream::with_capacity(File::open(&path).await.map_err(unreadable)?, 128 << 10);
    while let Some(chunk) = chunks.next().await {
        hasher.update(&chunk.map_err(unreadable)?);
    }

    let files = identity(backend, caller, query, hasher.finish().as_str())?;
    let archive = File::open(&path).await.map_err(unreadable)?;
    let stored = images.store_project_files(files, archive).await;
    let id = stored.map_err(|error| ApiError::bad_request(error_chain(&error)))?;
    Ok(Json(wire::Committed { id: id.to_string() }))
}

fn identity(
    backend: &Backend,
    caller: &Caller,
    query: &Query,
    digest: &str,
) -> ApiResult<ProjectFiles> {
    let invalid = |field: &str, message: &str| ApiError::bad_request(message).with_field(field);
    let stack = query.text("stack");
    if !(1..=MAX_STACK_NAME).contains(&stack.len()) {
        return Err(invalid("stack", "stack must be the name of a stack"));
    }
    if let Some(own) = caller.stack().filter(|own| *own != stack) {
        let message =
            format!("access denied: a token for stack {own} cannot use the files of stack {stack}");
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    let digest = digest.parse();
    let digest = digest.map_err(|_| invalid("digest", "digest must have the form sha256:HEX"))?;

    let state = backend.manager()?.local_state();
    let cluster = state.cluster().ok_or_else(|| {
        let message = "this manager has not received the cluster's state yet";
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)
    })?;
    let salt = cluster.files_salt().0.parse::<Digest>().map_err(|_| {
        let message = "the cluster's salt for project files is invalid";
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })?;
    Ok(ProjectFiles {
        stack: stack.to_owned(),
        digest,
        salt,
    })
}

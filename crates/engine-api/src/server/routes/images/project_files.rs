//! Receives the [files of a project](shoal_types::project_files) from `shoal deploy`.

use axum::body::Body;
use http::StatusCode;
use shoal_engine::image::{Digest, ProjectFiles};
use shoal_types::{
    project_files::{MAX_PARTS, Part},
    spec::MAX_STACK_NAME,
    text::error_chain,
};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, BufReader};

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

/// Enough for the longest list of parts.
const MAX_LIST_BYTES: u64 = 64 << 10;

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

/// Returns those of the parts with these digests that this manager lacks.
pub(crate) async fn missing_parts(
    backend: Backend,
    caller: Caller,
    query: Query,
    Json(digests): Json<Vec<String>>,
) -> ApiResult<Json<Vec<String>>> {
    let files = identity(&backend, &caller, &query, query.text("digest"))?;
    let parsed = parse_parts(digests.iter())?;
    let stored = backend
        .engine
        .images()
        .claim_project_parts(&files, &parsed)
        .await;
    let missing = digests
        .into_iter()
        .zip(stored)
        .filter(|(_, is_stored)| !is_stored);
    Ok(Json(missing.map(|(digest, _)| digest).collect()))
}

fn parse_parts<'a>(digests: impl Iterator<Item = &'a String>) -> ApiResult<Vec<Digest>> {
    let parsed: Option<Vec<_>> = digests.map(|digest| digest.parse().ok()).collect();
    parsed
        .filter(|all| (2..=MAX_PARTS).contains(&all.len()))
        .ok_or_else(|| {
            let message =
                format!("list 2 to {MAX_PARTS} parts, with digests of the form sha256:HEX");
            ApiError::bad_request(message)
        })
}

/// Reads the first line of a body, which lists the parts of the archive `digest`.
async fn read_parts(
    body: impl AsyncBufRead + Unpin,
    digest: &Digest,
) -> ApiResult<Vec<(Digest, u64)>> {
    let mut line = Vec::new();
    let read = body.take(MAX_LIST_BYTES).read_until(b'\n', &mut line).await;
    let parts = read
        .ok()
        .and_then(|_| serde_json::from_slice::<Vec<Part>>(&line).ok());
    let parts = parts.filter(|parts| Digest::of(Part::list(parts).as_bytes()) == *digest);
    let parts = parts.ok_or_else(|| {
        ApiError::bad_request(
            "the first line must be a JSON list of the parts that match the digest",
        )
    })?;

    let digests = parse_parts(parts.iter().map(|part| &part.digest))?;
    Ok(digests
        .into_iter()
        .zip(parts.iter().map(|part| part.size))
        .collect())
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
    } else if query.flag("parts") {
        let mut body = BufReader::new(reader(body));
        let parts = read_parts(&mut body, &files.digest).await?;
        images.store_project_parts(files, parts, body).await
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
    let archive = image.and_then(|image| images.project_archive(&image, image.files_stack()?));
    let archive = archive.ok_or_else(|| ApiError::not_found("archive", source))?;

    let files = identity(backend, caller, query, Digest::of(b"").as_str())?;
    let identify = |parts: &[(Digest, u64)]| {
        let part = |(digest, size): &(Digest, u64)| Part {
            digest: digest.to_string(),
            size: *size,
        };
        let digest = match parts {
            [(whole, _)] => whole.clone(),
            _ => Digest::of(Part::list(&parts.iter().map(part).collect::<Vec<_>>()).as_bytes()),
        };
        ProjectFiles { digest, ..files }
    };
    let stored = images.copy_project_files(archive, identify).await;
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

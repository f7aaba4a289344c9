//! Pulls, pushes, imports, loads and saves images.

use axum::{body::Body, extract::Path, response::Response};
use http::{HeaderMap, StatusCode};
use shoal_engine::image::{self, Extent, Platform, PushError, RegistryAuth, RegistryError};
use shoal_manager::projects::logins;
use shoal_types::{behavior::ImageTraits, image::repository_of, text::error_chain};

use super::{
    cluster,
    names::{check_platform, check_reference, check_target, familiar, platform, with_tag},
};
use crate::{
    convert,
    server::{
        access::auth::Caller,
        backend::Backend,
        body::{Json, reader, registry_auth},
        engine_errors::{failed, pull_error, resolve_error},
        error::{ApiError, ApiResult},
        progress::progress,
        query::Query,
        stream,
    },
    wire,
};

/// The buffer between the task that writes an archive and the response.
const PIPE_BYTES: usize = 256 << 10;

/// Pulls or imports an image.
pub(crate) async fn create(
    backend: Backend,
    query: Query,
    headers: HeaderMap,
    body: Body,
) -> ApiResult<Response> {
    match (query.text("fromImage"), query.text("fromSrc")) {
        ("", "") => Err(ApiError::bad_request("fromImage or fromSrc must be given")),
        ("", _) => import(backend, &query, body).await,
        (image, _) => pull(backend, image, &query, &headers).await,
    }
}

async fn pull(
    backend: Backend,
    image: &str,
    query: &Query,
    headers: &HeaderMap,
) -> ApiResult<Response> {
    let tag = query.text("tag");
    let reference = with_tag(image, tag);
    check_reference(&reference)?;
    // As in Docker, a name without a tag selects all tags.
    let all_tags_of = (tag.is_empty() && reference != image).then(|| image.to_owned());
    let auth = credentials(headers);
    let foreign = platform(query)?.filter(|platform| !platform.fits(&Platform::host()));
    let (sink, lines) = progress();
    let work = async move {
        let images = backend.engine.images();
        let references = match all_tags_of {
            None => vec![reference],
            Some(repository) => {
                let tags = images.tags(&repository, auth.clone()).await;
                let tags = tags.map_err(|error| resolve_error(&repository, error))?;
                tags.iter()
                    .map(|tag| format!("{repository}:{tag}"))
                    .collect()
            }
        };
        for reference in references {
            let platform = foreign.clone().unwrap_or_else(Platform::host);
            let pulled = images.pull_for(&reference, platform, true, auth.clone(), sink.clone());
            pulled.await.map_err(|error| match foreign {
                Some(_) => foreign_pull_error(&error),
                None => pull_error(&reference, error),
            })?;
            let familiar = familiar(&reference);
            backend
                .journal
                .note_image("pull", familiar, repository_of(familiar));
        }
        Ok(Vec::new())
    };
    stream::with_progress(lines, work).await
}

async fn import(backend: Backend, query: &Query, body: Body) -> ApiResult<Response> {
    let repository = query.text("repo");
    let reference = if repository.is_empty() {
        String::new()
    } else {
        with_tag(repository, query.text("tag"))
    };
    if !reference.is_empty() {
        check_target(&reference)?;
    }
    let platform = platform(query)?.unwrap_or_else(Platform::host);
    let message = query.text("message").to_owned();
    let changes: Vec<String> = query.all("changes").map(str::to_owned).collect();
    let archive = match query.text("fromSrc") {
        "-" => reader(body),
        url => {
            let file = backend.engine.images().download(url, &[]).await;
            let file = file.map_err(|error| {
                let text = format!("fromSrc {url}: {}", error_chain(&error));
                ApiError::bad_request(shoal_build::without_login(&text))
            })?;
            Box::pin(tokio::fs::File::from_std(file.content))
        }
    };
    let work = async move {
        let name = Some(reference.as_str()).filter(|name| !name.is_empty());
        let imported = backend
            .engine
            .images()
            .import(archive, platform, name, &message, &changes)
            .await;
        let image = imported.map_err(|error| ApiError::bad_request(error_chain(&error)))?;
        let id = image.id.to_string();
        if let Some(name) = name {
            backend.journal.note_image("tag", &id, familiar(name));
        }
        backend.journal.note_image("import", &id, &id);
        Ok(vec![wire::Progress {
            status: id,
            ..wire::Progress::default()
        }])
    };
    stream::with_progress(progress().1, work).await
}

pub(crate) async fn load(backend: Backend, query: Query, body: Body) -> ApiResult<Response> {
    let platform = platform(&query)?;
    let (sink, lines) = progress();
    // As in Docker, `quiet` is the default.
    let lines = if query.has("quiet") && !query.flag("quiet") {
        lines
    } else {
        progress().1
    };
    let archive = reader(body);
    let work = async move {
        let loaded = backend.engine.images().load(archive, platform, sink).await;
        let loaded: Vec<String> = match loaded {
            Ok(loaded) => loaded.iter().map(ToString::to_string).collect(),
            // Docker sends status 200 before it reads the archive.
            Err(error) => return Ok(vec![wire::Progress::failure(error_chain(&error))]),
        };
        for name in &loaded {
            if let Ok(image) = backend.engine.inspect_image(name) {
                let id = image.id.as_str();
                backend.journal.note_image("load", id, id);
            }
        }
        let line = |name: String| {
            let what = if name.starts_with("sha256:") {
                "Loaded image ID"
            } else {
                "Loaded image"
            };
            wire::Progress {
                stream: format!("{what}: {name}\n"),
                ..wire::Progress::default()
            }
        };
        Ok(loaded.into_iter().map(line).collect())
    };
    stream::with_progress(lines, work).await
}

pub(crate) async fn save_one(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    check_platform(&backend, &name, &query)?;
    save(&backend, &[name])
}

pub(crate) async fn save_many(backend: Backend, query: Query) -> ApiResult<Response> {
    let names: Vec<String> = query.all("names").map(str::to_owned).collect();
    if names.is_empty() {
        return Err(ApiError::bad_request(
            "at least one image name is required (names)",
        ));
    }
    for name in names.iter().flat_map(|name| all_tags(&backend, name)) {
        check_platform(&backend, &name, &query)?;
    }
    save(&backend, &names)
}

/// Expands a repository name without a tag to all of its local tags.
fn all_tags(backend: &Backend, name: &str) -> Vec<String> {
    let is_bare = !name.rsplit('/').next().unwrap_or(name).contains([':', '@']);
    let tags = is_bare.then(|| backend.engine.images().local_tags(name).ok());
    match tags.flatten() {
        Some(tags) if !tags.is_empty() => tags.iter().map(|tag| format!("{name}:{tag}")).collect(),
        _ => vec![name.to_owned()],
    }
}

fn save(backend: &Backend, names: &[String]) -> ApiResult<Response> {
    let names: Vec<String> = names
        .iter()
        .flat_map(|name| all_tags(backend, name))
        .collect();
    let found = names.iter().map(|name| backend.engine.inspect_image(name));
    for image in found.collect::<Result<Vec<_>, _>>()? {
        let id = image.id.as_str();
        backend.journal.note_image("save", id, id);
    }
    let (archive, writer) = tokio::io::duplex(PIPE_BYTES);
    let images = backend.engine.images().clone();
    tokio::spawn(async move {
        // The client has disconnected, or receives a truncated archive.
        if let Err(error) = images.save(&names, writer).await {
            tracing::warn!(error = error_chain(&error), "failed to save images");
        }
    });
    Ok(stream::from_reader("application/x-tar", archive))
}

pub(crate) async fn distribution(
    backend: Backend,
    caller: Caller,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> ApiResult<Json<wire::Distribution>> {
    check_reference(&name)?;
    if let Some(found) = cluster::resolve(&backend, &caller, &name)? {
        return Ok(Json(found));
    }
    let auth = lookup_credentials(&backend, &caller, &name, &headers);
    let found = backend.engine.images().resolve_digest(&name, auth).await;
    let found = found.map_err(|error| resolve_error(&name, error))?;
    Ok(Json(convert::distribution(found)))
}

fn lookup_credentials(
    backend: &Backend,
    caller: &Caller,
    name: &str,
    headers: &HeaderMap,
) -> Option<RegistryAuth> {
    credentials(headers).or_else(|| {
        let state = backend.membership.control()?.local_state();
        let selected = headers
            .get(wire::STACK_HEADER)
            .filter(|_| caller.is_admin());
        let stack = caller
            .grant()
            .stack
            .as_deref()
            .or_else(|| selected?.to_str().ok());
        let login =
            stack.and_then(|stack| logins::find(&state, stack, &logins::registry_of(name)?));
        let of_service = || {
            caller
                .credential_source(&state, name)?
                .spec
                .task
                .container
                .registry_auth
                .as_ref()
        };
        RegistryAuth::from_header(login.or_else(of_service)?).ok()?
    })
}

pub(crate) async fn traits(
    backend: Backend,
    caller: Caller,
    query: Query,
    headers: HeaderMap,
) -> ApiResult<Json<ImageTraits>> {
    let (name, store) = (query.text("image"), backend.engine.images());
    check_reference(name)?;

    let is_in_cluster = cluster::resolve(&backend, &caller, name)?.is_some();
    // A token needs the registry's permission for an image that another stack has pulled.
    let local =
        cluster::local_name(&backend, &caller, name).filter(|_| is_in_cluster || caller.is_admin());
    let mut config = local
        .and_then(|local| store.get(&local).ok())
        .map(|image| image.config.to_value());

    if config.is_none() && !is_in_cluster {
        let found = store
            .remote_config(name, lookup_credentials(&backend, &caller, name, &headers))
            .await;
        config = found
            .map_err(|error| resolve_error(name, error))?
            .map(|document| document.to_value());
    }
    Ok(Json(ImageTraits::of(
        &config.ok_or_else(|| ApiError::not_found("image", name))?,
    )))
}

/// Returns the client's credentials. As in Docker, a malformed header is ignored.
pub(crate) fn credentials(headers: &HeaderMap) -> Option<RegistryAuth> {
    RegistryAuth::from_header(&registry_auth(headers)?).ok()?
}

/// Pushes one tag, or all local tags of a repository.
pub(crate) async fn push(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
    headers: HeaderMap,
) -> ApiResult<Response> {
    let (name, query) = (name.as_str(), &query);
    let tag = query.text("tag");
    check_reference(name)?;
    let images = backend.engine.images().clone();
    let auth = credentials(&headers);
    let is_named = repository_of(name) != name;
    let references = if tag.is_empty() && !is_named {
        let tags = images.local_tags(name);
        let tags = tags.map_err(|error| ApiError::bad_request(error.to_string()))?;
        if tags.is_empty() {
            let text = format!(
                "An image does not exist locally with the tag: {}",
                familiar(name)
            );
            return Err(ApiError::new(StatusCode::NOT_FOUND, text));
        }
        tags.iter().map(|tag| format!("{name}:{tag}")).collect()
    } else {
        vec![with_tag(name, tag)]
    };
    for reference in &references {
        check_platform(&backend, reference, query)?;
    }
    let extent = match platform(query)? {
        Some(_) => Extent::OnePlatform,
        None => Extent::Whole,
    };
    let (sink, lines) = progress();
    let work = async move {
        let mut last = Vec::new();
        for reference in references {
            let pushed = images
                .push(&reference, extent, auth.clone(), sink.clone())
                .await;
            let pushed = pushed.map_err(|error| push_error(&error))?;
            let familiar = familiar(&reference);
            backend
                .journal
                .note_image("push", familiar, repository_of(familiar));
            last.push(wire::Progress {
                progress_detail: Some(wire::ProgressDetail::default()),
                aux: Some(serde_json::json!({
                    "Tag": pushed.tag,
                    "Digest": pushed.digest,
                    "Size": pushed.size,
                })),
                ..wire::Progress::default()
            });
        }
        Ok(last)
    };
    stream::with_progress(lines, work).await
}

fn foreign_pull_error(error: &image::PullError) -> ApiError {
    let status = match error {
        image::PullError::Registry(error) if error.is_not_found() => StatusCode::NOT_FOUND,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    ApiError::new(status, error_chain(error))
}

pub(crate) fn push_error(error: &PushError) -> ApiError {
    let status = match error {
        PushError::Reference(_) | PushError::Digest => StatusCode::BAD_REQUEST,
        PushError::NoTag(_) | PushError::Lookup(_) => StatusCode::NOT_FOUND,
        PushError::Registry(RegistryError::Unauthorized { .. }) => StatusCode::UNAUTHORIZED,
        PushError::Registry(error) if error.is_not_found() => StatusCode::NOT_FOUND,
        _ => return failed("push", error),
    };
    ApiError::new(status, error_chain(error))
}

//! [Cluster images](shoal_types::image): resolves their names, and tells the leader which manager has them.

use std::collections::BTreeMap;

use axum::{
    Extension,
    body::Body,
    extract::Path,
    response::{IntoResponse, Response},
};
use http::{HeaderMap, HeaderName, HeaderValue, Request, StatusCode};
use shoal_engine::image::Reference;
use shoal_manager::{State, images};
use shoal_types::{
    image::{CopyStatus, digest_of, repository_of},
    spec::{ServiceSpec, TaskSpec},
    text::error_chain,
};

use super::names::{check_target, familiar, with_tag};
use crate::{
    convert,
    server::{
        access::auth::Caller,
        backend::Backend,
        body::{Json, reader},
        engine_errors::tag_error,
        error::{ApiError, ApiResult},
        find,
        forward::{leader_proxy::LeaderRequest, node_proxy},
        query::Query,
    },
    wire::{self, json},
};

/// Set by the manager that forwards a service's spec to the leader, if that manager has the spec's image.
const HOLDER: HeaderName = HeaderName::from_static("x-shoal-image-holder");
/// Set by that manager if the tag of the spec's image now names another of its images: `NODE IMAGE-ID`.
const REBUILT: HeaderName = HeaderName::from_static("x-shoal-image-rebuilt");

/// Resolves `name` without a registry, if it is a cluster image or can become one.
///
/// The name's tag on this manager decides. If this manager has no such tag, the image that services use under that name
/// does, so that a deployment gives the same result on every manager.
pub(super) fn resolve(
    backend: &Backend,
    caller: &Caller,
    name: &str,
) -> ApiResult<Option<wire::Distribution>> {
    let Some(state) = backend.membership.control().map(|c| c.local_state()) else {
        return Ok(None);
    };
    let store = backend.engine.images();
    let local = local_name(backend, caller, name).filter(|local| store.get(local).is_ok());
    let found = match local {
        Some(local) => store.resolve_local(&local).map(convert::distribution),
        None => used_by_services(&state, caller, name)?,
    };
    Ok(found.map(|found| wire::Distribution {
        is_cluster_image: true,
        ..found
    }))
}

/// Returns the name under which `caller` may look for the image `name` on this node. A caller that knows an ID may use its image.
pub(super) fn local_name(backend: &Backend, caller: &Caller, name: &str) -> Option<String> {
    match caller.image_scope().filter(|_| digest_of(name).is_none()) {
        Some(scope) => scope.local_name(backend.engine.images(), name),
        None => Some(name.to_owned()),
    }
}

/// Returns the cluster image that the services' current specs have under `name`.
///
/// The name that a deploy token gave to an image counts only within its stack. Otherwise the token could take over `nginx`.
fn used_by_services(
    state: &State,
    caller: &Caller,
    name: &str,
) -> ApiResult<Option<wire::Distribution>> {
    let (tag, digest) = (tag_of(name), digest_of(name));
    let specs = state.services().filter_map(|service| {
        let spec: &TaskSpec = &service.spec.task;
        let id = spec.cluster_image()?;
        let confined = service.spec.extensions.confined.as_ref();
        let matches = match digest {
            Some(digest) => digest == id,
            None if confined.is_some_and(|mark| caller.stack() != Some(mark.stack.as_str())) => {
                false
            }
            None => tag_of(&spec.container.image) == tag && caller.sees(&service.spec.labels),
        };
        matches.then_some((id, spec))
    });
    let mut specs: BTreeMap<&str, &TaskSpec> = specs.collect();
    if specs.len() > 1 {
        let message = format!(
            "services use different images named {name}: add the digest, or build or load the image on this manager"
        );
        return Err(ApiError::new(StatusCode::CONFLICT, message));
    }
    Ok(specs.pop_first().map(|(id, spec)| {
        let platforms = spec.placement.platforms.iter().map(|p| wire::OciPlatform {
            architecture: p.architecture.clone(),
            os: p.os.clone(),
            ..wire::OciPlatform::default()
        });
        wire::Distribution {
            descriptor: wire::Descriptor {
                digest: id.to_owned(),
                ..wire::Descriptor::default()
            },
            platforms: Some(platforms.collect()),
            ..wire::Distribution::default()
        }
    }))
}

/// Returns the repository and tag of a reference, in their normal form.
fn tag_of(reference: &str) -> Option<String> {
    let reference = Reference::parse(reference).ok()?;
    reference.with_default_tag().tag_key()
}

/// Returns whether the image of `spec` is a cluster image that a deploy token has named.
pub(crate) fn is_token_build(spec: &ServiceSpec) -> bool {
    let mark = spec.extensions.confined.as_ref();
    spec.task.cluster_image().is_some()
        && mark.is_some_and(|mark| mark.images.contains(&spec.task.container.image))
}

/// Returns whether a deploy token has stored `spec` with another image than the one that `name` means to an administrator.
pub(crate) fn is_substituted(spec: &ServiceSpec, name: &str) -> bool {
    let image = &spec.task.container.image;
    if spec.extensions.confined.is_none() || image == name {
        return false;
    }
    let has_same_tag = tag_of(name).is_some_and(|tag| tag_of(image) == Some(tag));
    !has_same_tag || digest_of(name).is_some() || is_token_build(spec)
}

/// Forwards a request that creates or updates a service, with the headers [`HOLDER`] and [`REBUILT`].
pub(crate) async fn forward_spec(
    backend: Backend,
    caller: Caller,
    Extension(mut leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    // The leader reports an invalid body.
    let spec = json::from_slice::<wire::ServiceSpec>(leader.body());
    describe_image(
        &backend,
        &caller,
        spec.unwrap_or_default().image(),
        leader.headers_mut(),
    );
    leader.send().await
}

/// Replaces the client's headers with those that apply to `image`.
pub(crate) fn describe_image(
    backend: &Backend,
    caller: &Caller,
    image: &str,
    headers: &mut HeaderMap,
) {
    headers.remove(HOLDER);
    headers.remove(REBUILT);

    let Some((name, id)) = image.split_once('@') else {
        return;
    };
    let store = backend.engine.images();
    let is_held = store.resolve_local(image).is_some();
    let has_tag = repository_of(name) != name;
    let tagged = local_name(backend, caller, name).filter(|_| has_tag);
    let tagged = tagged.and_then(|local| store.resolve_local(&local));
    let rebuilt = tagged.filter(|tagged| tagged.descriptor.digest.as_str() != id);
    if !is_held && rebuilt.is_none() {
        return;
    }
    let Ok(node) = backend.managed_swarm().map(|swarm| swarm.node) else {
        return;
    };
    if is_held && let Ok(value) = HeaderValue::from_str(node.as_str()) {
        headers.insert(HOLDER, value);
    }
    if let Some(new) = rebuilt
        && let Ok(value) = HeaderValue::from_str(&format!("{node} {}", new.descriptor.digest))
    {
        headers.insert(REBUILT, value);
    }
}

/// Makes a forced update deploy the newest build of an unchanged cluster image, as it did before such images were pinned.
/// Returns a warning if there is such a build.
///
/// A project keeps its image, because its tag also names the builds of refused and undone deployments.
pub(crate) fn pin_newest_build(
    headers: &mut HeaderMap,
    stored: &ServiceSpec,
    spec: &mut wire::ServiceSpec,
) -> Option<String> {
    let current = &stored.task;
    let is_forced = spec.task_template.force_update > current.force_update;
    if !is_forced || current.cluster_image().is_none() || spec.image() != current.container.image {
        return None;
    }
    let (name, _) = current.container.image.split_once('@')?;
    let rebuilt = headers.remove(REBUILT)?;
    if stored.extensions.compose {
        return Some(format!(
            "The image {name} was rebuilt, but the service keeps its deployed build. To replace it, run: shoal deploy"
        ));
    }
    let (node, id) = rebuilt.to_str().ok()?.split_once(' ')?;
    headers.insert(HOLDER, HeaderValue::from_str(node).ok()?);
    spec.container_mut().image = format!("{name}@{id}");
    Some(format!(
        "The image {name} was rebuilt: deploying the new build"
    ))
}

/// Marks the image of `spec` as a cluster image, if it is one. `current` is the spec that it replaces.
pub(crate) fn set_origin(
    state: &State,
    headers: &HeaderMap,
    current: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
) {
    let holder = headers.get(HOLDER);
    let holder = holder.and_then(|node| node.to_str().ok()?.parse().ok());
    let current = current.map(|current| &*current.task);
    let origin = images::origin(state, current, &spec.task.container.image, holder);
    spec.task.extensions.image_origin = origin;
}

/// Lists the copies of a service's image, or of one of its files images if that has fewer.
pub(crate) async fn copies(
    backend: Backend,
    Path(service): Path<String>,
) -> ApiResult<Json<wire::ImageCopies>> {
    let state = backend.manager()?.state().await?;
    let spec = &find::service(&state, &service)?.spec.task;
    let all = spec.cluster_image().into_iter().chain(spec.file_images());
    let image = all.min_by_key(|id| images::holders(&state, id).len());

    let mut copies = wire::ImageCopies::default();
    for (node, status) in image.into_iter().flat_map(|id| images::copies(&state, id)) {
        let list = match status {
            Some(CopyStatus::Present) => &mut copies.present,
            Some(CopyStatus::Failed | CopyStatus::Damaged) => &mut copies.failed,
            None => &mut copies.pending,
        };
        list.push(node.description.hostname.clone());
    }
    Ok(Json(copies))
}

/// Copies the image `name` from the node `from` to this manager, where it is then like an image that was loaded.
pub(crate) async fn share(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let (name, from) = (with_tag(&name, ""), query.text("from"));
    check_target(&name)?;
    if digest_of(&name).is_some() {
        let message = format!("invalid image name {name:?}: use a tag instead of a digest");
        return Err(ApiError::bad_request(message));
    }
    if from.is_empty() {
        let error = ApiError::bad_request("the node that has the image is required");
        return Err(error.with_field("from"));
    }
    let state = backend.manager()?.state().await?;
    let node = find::node(&state, from)?.id;
    let request = Request::get(format!("/images/{name}/get")).body(Body::empty());
    let request = request.map_err(|error| ApiError::bad_request(error.to_string()))?;
    let response = node_proxy::forward(&backend, node, request).await?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND => {
            let message = format!("node {from} has no image {name}");
            return Err(ApiError::new(StatusCode::NOT_FOUND, message));
        }
        _ => return Ok(response),
    }
    let store = backend.engine.images();
    let loaded = store.load_unnamed(reader(response.into_body())).await;
    let id = loaded.map_err(|error| {
        let error = error_chain(&error);
        let message = format!("failed to copy image {name} from node {from}: {error}");
        ApiError::new(StatusCode::BAD_GATEWAY, message)
    })?;
    let tagged = store.tag(id.as_str(), &name).await;
    tagged.map_err(|error| tag_error(&name, error))?;
    let journal = &backend.journal;
    journal.note_image("tag", id.as_str(), familiar(&name));
    Ok(StatusCode::CREATED.into_response())
}

//! Lists, inspects, tags and removes this node's images.

pub(super) mod cluster;
mod names;
pub(super) mod project_files;
mod search;
mod spare_tags;
pub(super) mod transfer;

use std::collections::BTreeMap;

use axum::extract::Path;
use http::StatusCode;
use shoal_api_types::convert::signed;
use shoal_engine::{
    Selection,
    clock::now,
    image::{Digest, HELLO_LABEL, HELLO_REFERENCE, Image, ImageId, Removal, Removed},
    image_labels,
};
use shoal_types::Timestamp;

use self::names::{check_platform, check_target, familiar, with_tag};
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        engine_errors::{remove_error, tag_error},
        error::{ApiError, ApiResult},
        filters::Filters,
        query::Query,
        version::ApiVersion,
    },
    wire,
};

pub(crate) use self::search::search;

const FILTERS: &[&str] = &[
    "before",
    "dangling",
    "label",
    "label!",
    "reference",
    "since",
    "until",
];

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Json<Vec<wire::ImageSummary>>> {
    let filters = query.filters(FILTERS)?;
    let until = filters.earliest("until", now())?;
    let before = created(&backend, &filters, "before")?.into_iter().min();
    let since = created(&backend, &filters, "since")?.into_iter().max();
    let dangling = filters.flag("dangling")?;
    let mut images = backend.engine.list_images();
    images.retain(|(image, _)| {
        let (created, labels) = (convert::image_created(image), image_labels(Some(image)));
        until.is_none_or(|until| created < until)
            && before.is_none_or(|other| created < other)
            && since.is_none_or(|other| created > other)
            && dangling.is_none_or(|wanted| wanted == image.repo_tags.is_empty())
            && filters.selects(&redact::visible(&caller, &labels))
            && !filters.is_blank("reference")
    });
    images.sort_by_key(|(image, _)| std::cmp::Reverse(convert::image_created(image)));
    let images = images
        .iter()
        .map(|(image, containers)| convert::image_summary(image, *containers));
    let mut images: Vec<_> = images.collect();
    images.retain_mut(|image| keep_references(&filters, image));
    for labels in images.iter_mut().filter_map(|image| image.labels.as_mut()) {
        redact::labels(&caller, labels);
    }
    if has_virtual_size(version) {
        for image in &mut images {
            image.virtual_size = image.size;
        }
    }
    Ok(Json(images))
}

/// Before API 1.44, the size is also reported as `VirtualSize`.
fn has_virtual_size(version: ApiVersion) -> bool {
    version.minor < 44
}

/// The creation times of the images that the filter `key` names.
fn created(backend: &Backend, filters: &Filters, key: &str) -> ApiResult<Vec<Timestamp>> {
    let mut times = Vec::new();
    for image in filters.get(key) {
        times.push(convert::image_created(
            &*backend.engine.inspect_image(image)?,
        ));
    }
    Ok(times)
}

/// Returns whether this is the built-in image and no container uses it. It is then neither counted as disk usage nor pruned.
fn is_idle_builtin(image: &Image, containers: usize) -> bool {
    containers == 0
        && image.repo_tags == [HELLO_REFERENCE]
        && image_labels(Some(image)).contains_key(HELLO_LABEL)
}

/// Keeps the names that match a `reference` filter, such as `nginx`, `nginx:1.*` or `*/app:latest`. Returns whether the image
/// is still listed.
fn keep_references(filters: &Filters, image: &mut wire::ImageSummary) -> bool {
    let is_wanted = |reference: &String| {
        filters.any("reference", |pattern| {
            let (pattern, familiar) = (familiar(pattern), familiar(reference));
            let end = familiar.find('@').or_else(|| familiar.rfind(':'));
            let name = end.map_or(familiar, |end| &familiar[..end]);
            glob(pattern.as_bytes(), familiar.as_bytes())
                || glob(pattern.as_bytes(), name.as_bytes())
        })
    };
    let had_none = image.repo_tags.is_empty() && image.repo_digests.is_empty();
    image.repo_tags.retain(is_wanted);
    image.repo_digests.retain(is_wanted);
    let has_none = image.repo_tags.is_empty() && image.repo_digests.is_empty();
    // An unnamed image is listed unless there is a reference filter.
    !has_none || had_none && filters.any("reference", |_| false)
}

/// Matches like Go's `path.Match`: `*` and `?` do not match a slash.
fn glob(pattern: &[u8], text: &[u8]) -> bool {
    match (pattern.split_first(), text.split_first()) {
        (None, None) => true,
        (Some((b'*', rest)), _) => {
            glob(rest, text)
                || text
                    .split_first()
                    .is_some_and(|(c, tail)| *c != b'/' && glob(pattern, tail))
        }
        (Some((b'?', rest)), Some((c, tail))) => *c != b'/' && glob(rest, tail),
        (Some((p, rest)), Some((c, tail))) => p == c && glob(rest, tail),
        (None, Some(_)) | (Some(_), None) => false,
    }
}

/// Returns the digest and size of each distinct layer.
fn layers(image: &Image) -> BTreeMap<Digest, u64> {
    let digests = image.diff_ids().iter().cloned();
    digests.zip(image.layer_sizes.iter().copied()).collect()
}

/// Returns the disk usage of each image and the total, which counts shared layers once.
pub(crate) fn usage(backend: &Backend) -> (Vec<wire::ImageSummary>, i64) {
    let mut images = backend.engine.list_images();
    images.retain(|(image, containers)| !is_idle_builtin(image, *containers));
    let (mut all, mut shared) = (BTreeMap::new(), BTreeMap::new());
    for (digest, size) in images.iter().flat_map(|(image, _)| layers(image)) {
        if all.insert(digest.clone(), size).is_some() {
            shared.insert(digest, size);
        }
    }
    let shown = images.iter().map(|(image, containers)| wire::ImageSummary {
        shared_size: signed(
            layers(image)
                .keys()
                .filter_map(|digest| shared.get(digest))
                .sum(),
        ),
        ..convert::image_summary(image, *containers)
    });
    (shown.collect(), signed(all.values().sum()))
}

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    version: ApiVersion,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::ImageInspect>> {
    check_platform(&backend, &name, &query)?;
    let storage = backend.engine.runtime().storage_driver().name();
    let found = backend.engine.inspect_image(&name)?;
    // The digest of a layer gives a build access to its content.
    if found.files_stack().is_some() && !caller.is_admin() {
        let message = "access denied: only the role admin can inspect a project's files";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }

    let mut image = convert::image_inspect(&found, storage);
    if has_virtual_size(version) {
        image.virtual_size = image.size;
    }
    redact::config(&caller, &mut image.config);
    Ok(Json(image))
}

pub(crate) async fn history(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<Vec<wire::History>>> {
    check_platform(&backend, &name, &query)?;
    Ok(Json(convert::image_history(
        &*backend.engine.inspect_image(&name)?,
    )))
}

/// Fails as Docker does with its classic image store, which has no attestations either.
pub(crate) async fn attestations() -> ApiError {
    ApiError::not_yet("reading the attestations of an image")
}

pub(crate) async fn tag(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let (repository, tag) = (query.text("repo"), query.text("tag"));
    let target = with_tag(repository, tag);
    if repository.is_empty() || target.contains('@') {
        return Err(
            ApiError::bad_request(format!("invalid reference format: {target:?}"))
                .with_code(wire::ErrorCode::InvalidReference),
        );
    }
    check_target(&target)?;
    let tagged = backend.engine.images().tag(&name, &target).await;
    tagged.map_err(|error| tag_error(&name, error))?;
    let id = backend.engine.inspect_image(&target)?.id.to_string();
    backend.journal.note_image("tag", &id, familiar(&target));
    Ok(StatusCode::CREATED)
}

pub(crate) async fn remove(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<Vec<wire::DeleteItem>>> {
    if query.has("platforms") {
        return Err(ApiError::not_yet("removing single platforms of an image"));
    }
    let id = backend.engine.inspect_image(&name)?.id.clone();
    let removal = Removal {
        force: query.flag("force"),
        keep_parents: query.flag("noprune"),
    };
    let removed = backend.engine.remove_image(&name, removal).await;
    let removed = removed.map_err(|error| remove_error(&name, error))?;
    note_removed(&backend, &id, &removed);
    Ok(Json(removed.into_iter().map(deleted_item).collect()))
}

fn deleted_item(removed: Removed) -> wire::DeleteItem {
    let (untagged, deleted) = match removed {
        Removed::Untagged(name) => (name, String::new()),
        Removed::Deleted(id) => (String::new(), id.to_string()),
    };
    wire::DeleteItem { deleted, untagged }
}

fn note_removed(backend: &Backend, id: &ImageId, removed: &[Removed]) {
    for step in removed {
        let action = match step {
            Removed::Untagged(_) => "untag",
            Removed::Deleted(deleted) if deleted == id => "delete",
            Removed::Deleted(_) => continue,
        };
        backend.journal.note_image(action, id.as_str(), id.as_str());
    }
}

/// Removes unused images: the untagged ones, or all with `dangling=false`. The images of services' current and previous
/// specs count as used.
pub(crate) async fn prune(backend: Backend, query: Query) -> ApiResult<Json<wire::ImagesPruned>> {
    let filters = query.filters(&["dangling", "label", "label!", "until"])?;
    let until = filters.until(now())?;
    let dangling = filters.flag("dangling")?.unwrap_or(true);
    let mut pruned = wire::ImagesPruned::default();
    let mut freed = BTreeMap::new();
    let kept = backend.engine.known_kept_images();
    let users = backend.engine.containers(Selection::All).await?;
    for (image, containers) in backend.engine.list_images() {
        let labels = image_labels(Some(&image));
        // This includes images that services pulled by digest, which nothing else removes.
        let is_dangling = image.repo_tags.is_empty();
        if kept.contains(&image.id)
            || is_idle_builtin(&image, containers)
            || dangling && !is_dangling
            || !filters.selects(&labels)
            || until.is_some_and(|until| convert::image_created(&image) > until)
        {
            continue;
        }
        // Removing each name in turn needs no force. The image is deleted with its last name.
        let mut names = [&image.repo_tags[..], &image.repo_digests].concat();
        if containers != 0 {
            names = spare_tags::of(&image, containers, &users);
        } else if names.is_empty() {
            names.push(image.id.to_string());
        }
        for name in names {
            let removal = Removal {
                force: false,
                keep_parents: false,
            };
            let removed = backend.engine.remove_image(&name, removal).await;
            match removed.map_err(|error| remove_error(&name, error)) {
                Ok(removed) => {
                    note_removed(&backend, &image.id, &removed);
                    let is_gone = |step: &Removed| *step == Removed::Deleted(image.id.clone());
                    if removed.iter().any(is_gone) {
                        freed.extend(layers(&image));
                    }
                    let deleted = pruned.deleted.get_or_insert_default();
                    deleted.extend(removed.into_iter().map(deleted_item));
                }
                // It was deleted with another name, or a new container uses it.
                Err(error)
                    if matches!(error.status, StatusCode::NOT_FOUND | StatusCode::CONFLICT) => {}
                Err(error) => return Err(error),
            }
        }
    }
    // Layers that other images use were not freed.
    for (image, _) in backend.engine.list_images() {
        for digest in image.diff_ids() {
            freed.remove(digest);
        }
    }
    pruned.reclaimed = freed.values().sum();
    backend.journal.note_pruned("image", pruned.reclaimed);
    Ok(Json(pruned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_in_an_image_filter_does_not_match_a_slash() {
        assert!(glob(b"ngi*:1.?", b"nginx:1.2"));
        assert!(!glob(b"*", b"a/b") && glob(b"*/b", b"a/b"));
        assert!(!glob(b"nginx", b"nginx:1"));
    }
}

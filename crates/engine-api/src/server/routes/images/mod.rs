//! Images of this node.

mod search;
pub(super) mod transfer;

use std::collections::BTreeMap;

use axum::{
    Extension,
    extract::{Path, State},
};
use http::StatusCode;
use shoal_engine::image::{HELLO_LABEL, HELLO_REFERENCE, ParseReferenceError, Reference};
use shoal_types::Timestamp;

pub(crate) use self::search::search;
use self::transfer::with_tag;
use crate::{
    convert,
    engine::{EngineError, ImageDetails, ImageInfo, Removed},
    server::{
        Engine,
        body::Json,
        error::{ApiError, ApiResult},
        filters::Filters,
        query::Query,
        routes::{now, set},
        version::ApiVersion,
    },
    wire,
};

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
    State(engine): State<Engine>,
    version: Option<Extension<ApiVersion>>,
    query: Query,
) -> ApiResult<Json<Vec<wire::ImageSummary>>> {
    let filters = query.filters(FILTERS)?;
    let until = filters.earliest_until(now())?;
    let before = created(&engine, &filters, "before")
        .await?
        .into_iter()
        .min();
    let since = created(&engine, &filters, "since").await?.into_iter().max();
    let dangling = filters.flag("dangling")?;
    let mut images = engine.local.images().await?;
    images.retain_mut(|image| {
        let is_in_time = until.is_none_or(|until| image.created <= until)
            && before.is_none_or(|other| image.created < other)
            && since.is_none_or(|other| image.created > other);
        is_in_time
            && dangling.is_none_or(|wanted| wanted == image.repo_tags.is_empty())
            && filters.labels("label", &image.labels)
            && !filters.spares("label!", &image.labels)
            && keep_references(&filters, image)
    });
    // Newest first, as Docker's client prints them.
    images.sort_by_key(|image| std::cmp::Reverse(image.created));
    let mut images: Vec<_> = images.into_iter().map(summary).collect();
    if has_virtual_size(version) {
        for image in &mut images {
            image.virtual_size = image.size;
        }
    }
    Ok(Json(images))
}

/// Clients of older versions look for the size under two names.
fn has_virtual_size(version: Option<Extension<ApiVersion>>) -> bool {
    version.is_some_and(|Extension(version)| version.minor < 44)
}

/// The creation times of the images that the filter `key` names.
async fn created(engine: &Engine, filters: &Filters, key: &str) -> ApiResult<Vec<Timestamp>> {
    let mut times = Vec::new();
    for image in filters.get(key) {
        times.push(engine.local.image(image).await?.info.created);
    }
    Ok(times)
}

/// The built-in image is part of the program: while no container uses it, it is neither counted as disk usage nor pruned.
fn is_idle_builtin(image: &ImageInfo) -> bool {
    image.containers == 0
        && image.repo_tags == [HELLO_REFERENCE]
        && image.labels.contains_key(HELLO_LABEL)
}

/// Refuses a malformed reference. The error for one that is too long states the limit.
fn check_reference(text: &str) -> ApiResult<()> {
    if convert::image_reference(text).is_ok() {
        return Ok(());
    }
    Err(ApiError::bad_request(match Reference::parse(text) {
        Err(error @ (ParseReferenceError::TooLong | ParseReferenceError::TagTooLong)) => {
            error.to_string()
        }
        _ => format!("invalid reference format: {text:?}"),
    }))
}

/// Refuses a name that no image can get.
fn check_target(text: &str) -> ApiResult<()> {
    check_reference(text)?;
    let target = Reference::parse_target(text);
    target
        .map(drop)
        .map_err(|error| ApiError::bad_request(error.to_string()))
}

/// Keeps the names that are asked for, by shell patterns on the familiar name with its tag or digest or without:
/// `nginx`, `nginx:1.*`, `*/app:latest`. False when none is left.
fn keep_references(filters: &Filters, image: &mut ImageInfo) -> bool {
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
    // An image without names is there when names are not asked for.
    !has_none || had_none && filters.any("reference", |_| false)
}

/// `*` and `?`, neither of which matches a slash (Go's `path.Match`).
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

pub(crate) fn summary(image: ImageInfo) -> wire::ImageSummary {
    wire::ImageSummary {
        containers: image.containers,
        created: image.created.0.div_euclid(1_000_000_000),
        id: image.id,
        labels: Some(image.labels).filter(|labels| !labels.is_empty()),
        parent_id: String::new(),
        repo_digests: image.repo_digests,
        repo_tags: image.repo_tags,
        shared_size: -1,
        size: i64::try_from(image.size).unwrap_or(i64::MAX),
        virtual_size: 0,
    }
}

/// What each takes on the disk, and all together: layers that several have are there once.
pub(crate) fn usage(mut images: Vec<ImageInfo>) -> (Vec<wire::ImageSummary>, i64) {
    images.retain(|image| !is_idle_builtin(image));
    let mut layers: BTreeMap<String, (u64, bool)> = BTreeMap::new();
    for (digest, size) in images.iter().flat_map(|image| &image.layer_sizes) {
        let known = layers.entry(digest.clone());
        known
            .and_modify(|(_, is_shared)| *is_shared = true)
            .or_insert((*size, false));
    }
    let sum = |sizes: &mut dyn Iterator<Item = u64>| {
        i64::try_from(sizes.sum::<u64>()).unwrap_or(i64::MAX)
    };
    let shown = images.into_iter().map(|image| {
        let shared = image
            .layer_sizes
            .iter()
            .filter(|(digest, _)| layers[*digest].1);
        let shared_size = sum(&mut shared.map(|(_, size)| *size));
        wire::ImageSummary {
            shared_size,
            ..summary(image)
        }
    });
    let shown = shown.collect();
    (shown, sum(&mut layers.values().map(|(size, _)| *size)))
}

pub(crate) async fn inspect(
    State(engine): State<Engine>,
    version: Option<Extension<ApiVersion>>,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::ImageInspect>> {
    check_platform(&engine, &name, &query).await?;
    let mut image = details(engine.local.image(&name).await?);
    if has_virtual_size(version) {
        image.virtual_size = image.size;
    }
    Ok(Json(image))
}

pub(crate) async fn history(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<Vec<wire::History>>> {
    check_platform(&engine, &name, &query).await?;
    Ok(Json(steps(engine.local.image(&name).await?)))
}

/// Refuses a request for another platform than the image is for.
async fn check_platform(engine: &Engine, name: &str, query: &Query) -> ApiResult<()> {
    let Some(wanted) = transfer::platform(query)? else {
        return Ok(());
    };
    let image = engine.local.image(name).await?;
    let variant = Some(image.variant).filter(|variant| !variant.is_empty());
    let parts = [Some(image.os), Some(image.architecture), variant];
    let has = parts.into_iter().flatten().collect::<Vec<_>>().join("/");
    if has.parse().is_ok_and(|has| wanted.fits(&has)) {
        return Ok(());
    }
    let message = format!(
        "image with reference {name} was found but does not provide the specified platform ({wanted}): it is for {has}"
    );
    Err(ApiError::new(StatusCode::NOT_FOUND, message))
}

fn details(image: ImageDetails) -> wire::ImageInspect {
    let ImageDetails { info, settings, .. } = image;
    let some = |list: Vec<String>| Some(list).filter(|l| !l.is_empty());
    wire::ImageInspect {
        id: info.id,
        repo_tags: info.repo_tags,
        repo_digests: info.repo_digests,
        parent: image.parent,
        comment: image.comment,
        created: info.created.into(),
        author: image.author,
        config: wire::ImageConfig {
            user: settings.user,
            exposed_ports: set(&settings.exposed_ports),
            env: Some(settings.env),
            cmd: some(settings.cmd),
            healthcheck: settings.health.as_ref().map(convert::health_check),
            volumes: Some(set(&settings.volumes)).filter(|v| !v.is_empty()),
            working_dir: settings.working_dir,
            entrypoint: some(settings.entrypoint),
            on_build: some(settings.on_build),
            labels: Some(info.labels).filter(|l| !l.is_empty()),
            stop_signal: settings.stop_signal,
            shell: settings.shell,
            ..wire::ImageConfig::default()
        },
        architecture: image.architecture,
        variant: image.variant,
        os: image.os,
        size: i64::try_from(info.size).unwrap_or(i64::MAX),
        graph_driver: wire::DriverData {
            data: None,
            name: "overlay2".to_owned(),
        },
        metadata: wire::ImageMetadata {
            last_tag_time: image.tagged.map(Into::into).unwrap_or_default(),
        },
        root_fs: wire::RootFs {
            kind: "layers".to_owned(),
            layers: image.layers,
        },
        ..wire::ImageInspect::default()
    }
}

/// Newest first; only the newest step has an id, since the others are no images of their own.
fn steps(image: ImageDetails) -> Vec<wire::History> {
    let tags = image.info.repo_tags;
    let newest = wire::History {
        id: image.info.id,
        tags: Some(tags).filter(|t| !t.is_empty()),
        ..wire::History::default()
    };
    let unnamed = wire::History {
        id: "<missing>".to_owned(),
        ..wire::History::default()
    };
    let heads = std::iter::once(newest).chain(std::iter::repeat(unnamed));
    let steps = image.history.into_iter().rev();
    let steps = steps.zip(heads).map(|(item, head)| wire::History {
        comment: item.comment,
        created: item.created.0.div_euclid(1_000_000_000),
        created_by: item.created_by,
        size: i64::try_from(item.size).unwrap_or(i64::MAX),
        ..head
    });
    steps.collect()
}

pub(crate) async fn tag(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<StatusCode> {
    let (repository, tag) = (query.text("repo"), query.text("tag"));
    let target = with_tag(repository, tag);
    if repository.is_empty() || target.contains('@') {
        return Err(ApiError::bad_request(format!(
            "invalid reference format: {target:?}"
        )));
    }
    check_target(&target)?;
    engine.local.tag_image(&name, &target).await?;
    let id = engine.local.image(&target).await?.info.id;
    let attributes = [("name", familiar(&target))];
    engine.journal.note("image", "tag", &id, attributes);
    Ok(StatusCode::CREATED)
}

pub(crate) async fn remove(
    State(engine): State<Engine>,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Json<Vec<wire::DeleteItem>>> {
    if query.has("platforms") {
        return Err(ApiError::not_yet("removing single platforms of an image"));
    }
    let id = engine.local.image(&name).await?.info.id;
    let removed = engine
        .local
        .remove_image(&name, query.flag("force"), !query.flag("noprune"))
        .await?;
    note_removed(&engine, &id, &removed);
    Ok(Json(removed.into_iter().map(deleted_item).collect()))
}

fn deleted_item(removed: Removed) -> wire::DeleteItem {
    match removed {
        Removed::Untagged(untagged) => wire::DeleteItem {
            untagged,
            deleted: String::new(),
        },
        Removed::Deleted(deleted) => wire::DeleteItem {
            deleted,
            untagged: String::new(),
        },
    }
}

fn note_removed(engine: &Engine, id: &str, removed: &[Removed]) {
    for step in removed {
        let action = match step {
            Removed::Untagged(_) => "untag",
            Removed::Deleted(deleted) if deleted == id => "delete",
            Removed::Deleted(_) => continue,
        };
        engine.journal.note("image", action, id, [("name", id)]);
    }
}

/// The name as people write it.
fn familiar(reference: &str) -> &str {
    let of_hub = ["index.docker.io/", "docker.io/"];
    let found = of_hub.iter().find_map(|hub| reference.strip_prefix(hub));
    let name = found.unwrap_or(reference);
    name.strip_prefix("library/").unwrap_or(name)
}

/// The name without its tag and digest.
pub(crate) fn repository(reference: &str) -> &str {
    let name = reference.split('@').next().unwrap_or_default();
    let last = name.rfind('/').map_or(0, |slash| slash + 1);
    let end = name[last..].find(':').map_or(name.len(), |at| last + at);
    &name[..end]
}

/// Removes images that no container has: those without a name, with `dangling=false` all of them.
pub(crate) async fn prune(
    State(engine): State<Engine>,
    query: Query,
) -> ApiResult<Json<wire::ImagesPruned>> {
    let filters = query.filters(&["dangling", "label", "label!", "until"])?;
    let until = filters.until(now())?;
    let dangling = filters.flag("dangling")?.unwrap_or(true);
    let mut pruned = wire::ImagesPruned::default();
    let mut layers = BTreeMap::new();
    for image in engine.local.images().await? {
        // What services pulled by digest has no tag, and nothing else would ever remove it.
        let is_dangling = image.repo_tags.is_empty();
        if image.containers != 0
            || is_idle_builtin(&image)
            || dangling && !is_dangling
            || !filters.labels("label", &image.labels)
            || filters.spares("label!", &image.labels)
            || until.is_some_and(|until| image.created > until)
        {
            continue;
        }
        // By its names one after another, so that nothing has to be forced; the last one takes the image along.
        let mut names = [image.repo_tags, image.repo_digests].concat();
        if names.is_empty() {
            names.push(image.id.clone());
        }
        for name in names {
            match engine.local.remove_image(&name, false, true).await {
                Ok(removed) => {
                    note_removed(&engine, &image.id, &removed);
                    let is_gone = |step: &Removed| *step == Removed::Deleted(image.id.clone());
                    if removed.iter().any(is_gone) {
                        layers.extend(image.layer_sizes.clone());
                    }
                    let deleted = pruned.deleted.get_or_insert_default();
                    deleted.extend(removed.into_iter().map(deleted_item));
                }
                // Gone with another name, or a container has come meanwhile.
                Err(EngineError::NotFound { .. } | EngineError::Conflict(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    // Each layer counts once, and not while another image has it.
    for image in engine.local.images().await? {
        for digest in image.layer_sizes.keys() {
            layers.remove(digest);
        }
    }
    pruned.reclaimed = layers.values().sum();
    engine.journal.note_pruned("image", pruned.reclaimed);
    Ok(Json(pruned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_added_replaced_and_removed() {
        assert_eq!(with_tag("h:5000/a", ""), "h:5000/a:latest");
        assert_eq!(with_tag("h:5000/a:1", ""), "h:5000/a:1");
        assert_eq!(with_tag("a", "sha256:00"), "a@sha256:00");
        assert_eq!(with_tag("h:5000/a:old", "new"), "h:5000/a:new");
        assert_eq!(with_tag("a@sha256:00", "new"), "a:new");
        assert_eq!(repository("h:5000/a"), "h:5000/a");
        assert_eq!(repository("h:5000/a:1@sha256:00"), "h:5000/a");
    }

    #[test]
    fn patterns_do_not_cross_slashes() {
        assert!(glob(b"ngi*:1.?", b"nginx:1.2"));
        assert!(!glob(b"*", b"a/b") && glob(b"*/b", b"a/b"));
        assert!(!glob(b"nginx", b"nginx:1"));
    }
}

//! `GET /system/df`.

use axum::response::{IntoResponse as _, Response};
use serde::Serialize;
use shoal_engine::Selection;

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::ApiResult,
        query::Query,
        routes::{build, containers, images, volumes},
        version::ApiVersion,
    },
    wire,
};

/// The response since API 1.52.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Report<'a> {
    /// The fields of earlier versions. A client that requests `verbose` does not need them.
    #[serde(flatten)]
    lists: Option<&'a wire::DiskUsage>,
    #[serde(skip_serializing_if = "Option::is_none")]
    image_usage: Option<Usage<'a, wire::ImageSummary>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_usage: Option<Usage<'a, wire::ContainerSummary>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    volume_usage: Option<Usage<'a, wire::Volume>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    build_cache_usage: Option<Usage<'a, wire::BuildCacheUsage>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Usage<'a, T> {
    active_count: usize,
    total_count: usize,
    reclaimable: i64,
    total_size: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    items: Option<&'a [T]>,
}

impl<'a, T> Usage<'a, T> {
    /// `measure` returns the bytes that only this object uses, and whether it is in use.
    fn of(
        items: Option<&'a [T]>,
        is_verbose: bool,
        measure: fn(&T) -> (i64, bool),
    ) -> Option<Self> {
        let items = items?;
        let mut usage = Self {
            active_count: 0,
            total_count: items.len(),
            reclaimable: 0,
            total_size: 0,
            items: is_verbose.then_some(items),
        };
        for (bytes, is_active) in items.iter().map(measure) {
            // A size of -1 is unknown.
            usage.total_size += bytes.max(0);
            if is_active {
                usage.active_count += 1;
            } else {
                usage.reclaimable += bytes.max(0);
            }
        }
        Some(usage)
    }
}

fn report(lists: &wire::DiskUsage, is_verbose: bool) -> Report<'_> {
    let images = Usage::of(lists.images.as_deref(), is_verbose, |image| {
        (image.size - image.shared_size.max(0), image.containers > 0)
    });
    Report {
        lists: (!is_verbose).then_some(lists),
        // The total counts each shared layer once.
        image_usage: images.map(|usage| Usage {
            total_size: lists.layers_size,
            ..usage
        }),
        container_usage: Usage::of(lists.containers.as_deref(), is_verbose, |container| {
            (container.size_rw, container.state.is_active())
        }),
        volume_usage: Usage::of(lists.volumes.as_deref(), is_verbose, |volume| {
            let usage = volume.usage.as_ref();
            usage.map_or((0, false), |usage| (usage.size, usage.ref_count > 0))
        }),
        // A cache entry that is shared with an image is counted under images.
        build_cache_usage: Usage::of(lists.build_cache.as_deref(), is_verbose, |entry| {
            (if entry.shared { 0 } else { entry.size }, entry.in_use)
        }),
    }
}

pub(crate) async fn disk_usage(
    backend: Backend,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Response> {
    let kinds: Vec<&str> = query.all("type").collect();
    let wanted = |kind: &str| kinds.is_empty() || kinds.contains(&kind);
    let mut usage = wire::DiskUsage::default();
    if wanted("image") {
        let (images, bytes) = images::usage(&backend);
        usage.images = Some(images);
        usage.layers_size = bytes;
    }
    if wanted("container") {
        let containers = backend.engine.containers(Selection::All).await?;
        usage.containers = Some(containers::summaries(&backend, &containers, true).await);
    }
    if wanted("volume") {
        usage.volumes = Some(volumes::usage(&backend).await?);
    }
    if wanted("build-cache") {
        usage.build_cache = Some(build::usage(&backend).await);
    }
    if query.flag("logs") {
        let logs = backend.engine.log_usage().await?.into_iter();
        let logs = logs.map(|log| wire::LogUsage {
            name: log.name,
            size: i64::try_from(log.bytes).unwrap_or(i64::MAX),
            active: log.is_active,
        });
        usage.logs = Some(logs.collect());
    }
    Ok(if version.minor < 52 {
        Json(usage).into_response()
    } else {
        Json(report(&usage, query.flag("verbose"))).into_response()
    })
}

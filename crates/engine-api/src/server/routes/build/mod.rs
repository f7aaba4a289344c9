//! Build routes: the classic API, which takes the context as the request body, and the connections of BuildKit's protocol.

pub(super) mod classic;
mod request;
mod version2;

use axum::{extract::Request, response::Response};
use http::HeaderMap;
use shoal_api_types::convert::signed;
use shoal_build::{CacheEntry, CacheFilter, SpaceLimits};
use shoal_buildkit::{
    metadata, protocol,
    server::{Events as _, Server},
};
use shoal_engine::clock::now;

use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        hijack::hijack,
        query::Query,
    },
    wire,
};

const PRUNE_FILTERS: &[&str] = &["id", "type", "type!", "until", "unused-for"];

/// The fields of a cache entry that dockerd can filter by.
const CACHE_FIELDS: &[&str] = &[
    "id",
    "type",
    "parent",
    "description",
    "inuse",
    "shared",
    "private",
];

/// `POST /grpc`: upgrades to a gRPC connection on which the client calls the daemon.
pub(crate) async fn grpc(
    backend: Backend,
    caller: Caller,
    mut request: Request,
) -> ApiResult<Response> {
    let server = builder(&backend, &caller, request.headers())?;
    hijack(&mut request, false, |client| server.serve(client)).ok_or_else(not_upgraded)
}

/// `POST /session`: upgrades to a gRPC connection on which the daemon calls the client.
pub(crate) async fn session(
    backend: Backend,
    caller: Caller,
    mut request: Request,
) -> ApiResult<Response> {
    let (server, headers) = (
        builder(&backend, &caller, request.headers())?,
        request.headers().clone(),
    );
    if metadata::get(&headers, protocol::SESSION_ID).is_empty() {
        return Err(ApiError::bad_request("the session ID header is missing"));
    }
    let attach = |client| server.attach_session(headers, client);
    hijack(&mut request, false, attach).ok_or_else(not_upgraded)
}

fn builder(backend: &Backend, caller: &Caller, headers: &HeaderMap) -> ApiResult<Server> {
    let server = backend.require_builder()?;
    if let Some(scope) = caller.image_scope() {
        return Ok(server.for_stack(scope));
    }

    // `shoal deploy` names its stack in every request.
    let stack = headers.get(wire::STACK_HEADER);
    let stack = stack.and_then(|stack| stack.to_str().ok());
    Ok(server.building_for(stack.unwrap_or_default()))
}

fn not_upgraded() -> ApiError {
    ApiError::bad_request("this endpoint requires a connection upgrade to h2c")
}

/// Cancels a build that was started with `POST /build?version=2`. Succeeds if there is no such build.
pub(crate) async fn cancel(backend: Backend, query: Query) {
    backend.buildkit.cancel(query.text("id"));
}

/// Lists the build cache for `system df`.
pub(super) async fn usage(backend: &Backend) -> Vec<wire::BuildCacheUsage> {
    let view = |entry: CacheEntry| wire::BuildCacheUsage {
        id: entry.id,
        kind: entry.kind.to_owned(),
        in_use: false,
        shared: entry.is_shared,
        created_at: entry.used.to_string(),
        last_used_at: entry.used.to_string(),
        usage_count: 0,
        size: signed(entry.bytes),
    };
    let entries = shoal_build::cache_entries(&backend.engine).await;
    entries.into_iter().map(view).collect()
}

fn cache_filter(query: &Query) -> ApiResult<CacheFilter> {
    // `docker system prune` passes its label filters on, and dockerd ignores them.
    let known = [
        CACHE_FIELDS,
        &["label", "label!", "type!", "until", "unused-for"],
    ]
    .concat();
    let filters = query
        .any_filters()?
        .only_if_strict(PRUNE_FILTERS)?
        .only(&known)?;

    if filters.get("until").len() + filters.get("unused-for").len() > 1 {
        return Err(ApiError::bad_request(
            "more than one until or unused-for filter specified",
        ));
    }
    let ages = [
        filters.earliest("until", now())?,
        filters.earliest("unused-for", now())?,
    ];
    let before = ages.into_iter().flatten().min();
    let before = before.and_then(|at| jiff::Timestamp::from_nanosecond(at.0.into()).ok());
    let bytes = |name: &str| match query.text(name) {
        "" => Ok(0),
        text => text.parse::<u64>().map_err(|_| {
            ApiError::bad_request(format!(
                "{name} must be a whole number of bytes, not {text:?}"
            ))
        }),
    };

    let mut filter = CacheFilter {
        all: query.flag("all"),

        excluded_kinds: filters.get("type!").to_vec(),
        before,
        space: SpaceLimits {
            // `keep-storage` is its name before API version 1.48.
            reserved: bytes("reserved-space")?.max(bytes("keep-storage")?),
            max_used: bytes("max-used-space")?,
            min_free: bytes("min-free-space")?,
        },
        ..CacheFilter::default()
    };
    for field in CACHE_FIELDS {
        if filters.is_blank(field) {
            filter.require(field, None);
        }
        for value in filters.get(field) {
            filter.require(field, Some(value));
        }
    }
    Ok(filter)
}

pub(crate) async fn prune(backend: Backend, query: Query) -> ApiResult<Json<wire::BuildsPruned>> {
    backend.require_builder()?;
    let pruned = shoal_build::prune(&backend.engine, cache_filter(&query)?).await?;
    backend.journal.cache_pruned(pruned.bytes);
    Ok(Json(wire::BuildsPruned {
        deleted: Some(pruned.steps).filter(|steps| !steps.is_empty()),
        reclaimed: pruned.bytes,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prune_of_the_cache_ignores_only_label_filters() {
        let entry = CacheEntry {
            id: "abc".to_owned(),
            kind: "regular",
            bytes: 1,
            is_shared: false,
            used: jiff::Timestamp::now(),
        };
        for (filters, is_removed) in [
            (r#"{"label!":["keep"]}"#, true),
            (r#"{"private":[]}"#, true),
            (r#"{"shared":[]}"#, false),
            (r#"{"unused-for":["24h"]}"#, false),
            (r#"{"parent":["abc"]}"#, false),
            (r#"{"inuse":["false"]}"#, false),
            (r#"{"id":{"other":false}}"#, false),
        ] {
            let filter = cache_filter(&Query::parse(&format!("filters={filters}"))).unwrap();
            assert_eq!(filter.matches(&entry), is_removed, "{filters}");
        }
    }

    #[test]
    fn a_prune_of_the_cache_takes_only_one_age() {
        let query = Query::parse(r#"filters={"until":["1h"],"unused-for":["2h"]}"#);
        assert!(cache_filter(&query).is_err());
    }
}

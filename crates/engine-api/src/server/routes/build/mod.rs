//! Building images, through two doors: the classic one takes a context as its body, the other one speaks BuildKit's protocol.

mod classic;
mod kit;
mod output;
mod request;

use axum::extract::State;

pub(crate) use self::{
    classic::classic,
    kit::{Kit, serve, session},
};
use crate::{
    server::{
        Engine,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
        routes::now,
    },
    wire,
};

const PRUNE_FILTERS: &[&str] = &["id", "type", "type!", "until", "unused-for"];

/// What containers and images of this node are made with.
fn own(engine: &Engine) -> ApiResult<shoal_engine::Engine> {
    let own = engine.real_engine();
    own.ok_or_else(|| crate::server::error::ApiError::not_yet("building images on this node"))
}

/// Records the events of an image that a build has stored.
fn note_built(engine: &Engine, id: &str, names: &[String]) {
    engine.journal.note("image", "create", id, [("name", id)]);
    for name in names {
        engine.journal.note("image", "tag", id, [("name", name)]);
    }
}

/// Ends a build; one that is not there has ended.
pub(crate) async fn cancel(State(engine): State<Engine>, query: Query) {
    engine.kit.cancel(query.text("id"));
}

/// What builds keep, for `system df`.
pub(super) async fn usage(engine: &Engine) -> Vec<wire::BuildCacheUsage> {
    let Ok(own) = own(engine) else {
        return Vec::new();
    };
    let shown = |kept: shoal_build::Kept| wire::BuildCacheUsage {
        id: kept.id,
        kind: kept.kind.to_owned(),
        in_use: false,
        shared: kept.is_shared,
        created_at: kept.used.to_string(),
        last_used_at: kept.used.to_string(),
        size: i64::try_from(kept.bytes).unwrap_or(i64::MAX),
    };
    shoal_build::kept(&own)
        .await
        .into_iter()
        .map(shown)
        .collect()
}

pub(crate) async fn prune(
    State(engine): State<Engine>,
    query: Query,
) -> ApiResult<Json<wire::BuildsPruned>> {
    let filters = query.filters(PRUNE_FILTERS)?;
    let before = filters.until(now())?;
    let before = before.and_then(|at| jiff::Timestamp::from_nanosecond(at.0.into()).ok());
    let bytes = |name: &str| match query.text(name) {
        "" => Ok(0),
        text => text.parse::<u64>().map_err(|_| {
            ApiError::bad_request(format!(
                "{name} is in bytes and integer in value, not {text:?}"
            ))
        }),
    };
    let choice = shoal_build::Choice {
        all: query.flag("all"),
        ids: filters.get("id").to_vec(),
        kinds: filters.get("type").to_vec(),
        other_than: filters.get("type!").to_vec(),
        before,
        room: shoal_build::Room {
            // The name of the same before version 1.48.
            reserved: bytes("reserved-space")?.max(bytes("keep-storage")?),
            most: bytes("max-used-space")?,
            free: bytes("min-free-space")?,
        },
    };
    let pruned = shoal_build::prune(&own(&engine)?, choice).await;
    let pruned = pruned.map_err(|error| {
        ApiError::new(http::StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    })?;
    engine.journal.note_pruned("builder", pruned.bytes);
    Ok(Json(wire::BuildsPruned {
        deleted: Some(pruned.steps).filter(|steps| !steps.is_empty()),
        reclaimed: pruned.bytes,
    }))
}

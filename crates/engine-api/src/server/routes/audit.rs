//! `GET /audit`, an extension of Docker's API: the newest entries of one node's audit log.

use http::StatusCode;
use tokio::task::spawn_blocking;

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
        query::Query,
    },
    wire::AuditEntry,
};

const MAX_TAIL: usize = 10_000;

pub(crate) async fn list(backend: Backend, query: Query) -> ApiResult<Json<Vec<AuditEntry>>> {
    let (since, until) = (query.time("since")?, query.time("until")?);
    let filters = query.filters(&["object", "token"])?;
    let tail = match query.text("tail") {
        "" => Some(MAX_TAIL),
        text => text
            .parse()
            .ok()
            .filter(|tail| (1..=MAX_TAIL).contains(tail)),
    };
    let tail =
        tail.ok_or_else(|| invalid("tail", format!("expected a number from 1 to {MAX_TAIL}")))?;
    let Some(log) = backend.audit_log.clone() else {
        return Ok(Json(Vec::new()));
    };
    let wanted = move |entry: &AuditEntry| {
        entry.time.0 >= since
            && (until.is_none() || entry.time.0 <= until)
            && filters.exact("token", &entry.token)
            && filters.prefix("object", &entry.object)
    };
    let read = spawn_blocking(move || log.read(tail, &wanted)).await;
    let entries = read.unwrap_or_else(|error| Err(error.into()));
    entries.map(Json).map_err(|error| {
        let message = format!("failed to read the audit log: {error}");
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

//! `GET /events`: filters and streams the events of the journal (moby `daemon/events.go`).

pub(super) mod container_events;
pub(super) mod event_replay;
pub(super) mod journal;
pub(super) mod stack_events;
pub(super) mod swarm_events;

use std::sync::Arc;

use axum::response::Response;
use futures_util::{FutureExt, StreamExt, future, stream};
use http::{HeaderMap, header};
use shoal_engine::clock::now;
use shoal_types::{Timestamp, image::repository_of};
use tokio::time::{Duration, sleep};
use tokio_stream::wrappers::BroadcastStream;

use self::{
    event_replay::{Cursor, GAP, Replay},
    stack_events::StackEvents,
    swarm_events::{NODE_ID, SERVICE_ID, SERVICE_NAME},
};
use super::{
    access::{auth::Caller, redact},
    backend::Backend,
    error::{ApiError, ApiResult},
    filters::Filters,
    query::Query,
    stream::response,
    version::ApiVersion,
};
use crate::wire::{Event, json};

/// Each record of this format begins with the byte 0x1e (RFC 7464).
const JSON_SEQ: &str = "application/json-seq";

const FILTERS: &[&str] = &[
    "type",
    "event",
    "container",
    "image",
    "volume",
    "network",
    "daemon",
    "service",
    "node",
    "secret",
    "config",
    "label",
    "scope",
    "plugin",
    "builder",
    "task",
];

/// Streams the stored events from `since`, then new events until `until`. As in Docker, `until` alone includes all stored events,
/// and a request with neither includes none.
///
/// Docker lacks task events and the parameter `after`, which resumes the swarm events at a cursor.
pub(crate) async fn events(
    backend: Backend,
    caller: Caller,
    version: ApiVersion,
    headers: HeaderMap,
    query: Query,
) -> ApiResult<Response> {
    let filters = query.any_filters()?.only_if_strict(FILTERS)?;
    let since = query.time("since")?;
    let end = query.time("until")?;
    if let (Some(since), Some(end)) = (since, end)
        && since > end
    {
        let (since, end) = (query.text("since"), query.text("until"));
        return Err(ApiError::bad_request(format!(
            "`since` time ({since}) cannot be after `until` time ({end})"
        )));
    }
    // Builds have sent `image create` since API 1.46.
    let is_old = version.minor < 46;
    backend.journal.catch_up().await;
    let nothing = end.map_or(Timestamp(i64::MAX), |_| Timestamp::EPOCH);
    let (past, live) = backend.journal.read(since.unwrap_or(nothing));
    let replay = Replay {
        after: cursor(&query)?,
        since: since.or_else(|| end.map(|_| Timestamp::EPOCH)),
        with_tasks: filters.get("type").iter().any(|kind| kind == "task")
            || !filters.get("task").is_empty(),
    };
    let control = match replay.after {
        Some(_) => Some(backend.manager()?),
        None => backend.membership.control().filter(|_| replay.with_tasks),
    };
    let replayed = match &control {
        Some(control) => replay.start(control, deadline(end).boxed()).await?,
        None => stream::empty().boxed(),
    };
    // A replay replaces the journal's events from commits.
    let (is_replayed, is_resumed) = (control.is_some(), replay.after.is_some());
    let is_needed = move |event: &Event| !is_replayed || event.cursor.is_empty();
    // Events that a slow reader missed are lost, as in Docker.
    let live = BroadcastStream::new(live).filter_map(|event| future::ready(event.ok()));
    let mut visible = StackEvents::new(&backend, caller.clone());
    // The response head is sent at once, because the first event may be hours away.
    let recorded = stream::iter(past)
        .chain(live.chain(stream::pending()).take_until(deadline(end)))
        .filter(move |event| future::ready(is_needed(event)));
    // The journal's other events have no cursor, so a resumed stream omits them.
    let recorded = recorded.take(if is_resumed { 0 } else { usize::MAX });
    let events = stream::select(recorded, replayed.map(Arc::new))
        // Redacts first, because a filter would otherwise confirm a guess of the hidden text.
        .map(move |event| redact::event(&caller, Arc::unwrap_or_clone(event)))
        .filter(move |event| {
            future::ready(event.kind == GAP || (in_time(event, end) && wanted(&filters, event)))
        })
        .filter(move |event| {
            future::ready(!(is_old && event.kind == "image" && event.action == "create"))
        })
        .filter(move |event| future::ready(visible.contains(event)));
    let media_type = media_type(&headers);
    let separator: &[u8] = if media_type == JSON_SEQ { b"\x1e" } else { b"" };
    let records = events.map(move |event| [separator, &json::to_bytes(&event)[..]].concat().into());
    Ok(response(media_type, records))
}

fn cursor(query: &Query) -> ApiResult<Option<Cursor>> {
    let text = Some(query.text("after")).filter(|text| !text.is_empty());
    text.map(str::parse).transpose().map_err(|_| {
        let message =
            "invalid value for \"after\": expected the cursor of an event, such as 1042.3, or 0";
        ApiError::bad_request(message).with_field("after")
    })
}

/// Returns the first stream format that the client accepts. Clients of API 1.52 name one.
fn media_type(headers: &HeaderMap) -> &'static str {
    let known = ["application/jsonl", "application/x-ndjson", JSON_SEQ];
    let lists = headers.get_all(header::ACCEPT).iter();
    let mut accepted = lists.flat_map(|list| list.to_str().unwrap_or_default().split(','));
    let found = accepted.find_map(|item| {
        let name = item.split(';').next()?.trim();
        known.into_iter().find(|known| *known == name)
    });
    found.unwrap_or("application/json")
}

fn in_time(event: &Event, end: Option<Timestamp>) -> bool {
    end.is_none_or(|end| event.time_nano <= end.0)
}

async fn deadline(end: Option<Timestamp>) {
    let Some(end) = end else {
        return future::pending().await;
    };
    if let Ok(nanos) = u64::try_from(end.0.saturating_sub(now().0)) {
        sleep(Duration::from_nanos(nanos)).await;
    }
}

fn wanted(filters: &Filters, event: &Event) -> bool {
    let actor = &event.actor;
    let has = |key: &str, wanted: &str| actor.attributes.get(key).is_some_and(|v| v == wanted);
    let of_kind = |kind: &str| {
        filters.any(kind, |wanted| {
            match (event.kind.as_str(), kind) {
                ("task", "service") => return has(SERVICE_NAME, wanted) || has(SERVICE_ID, wanted),
                ("task", "node") => return has(NODE_ID, wanted),
                _ => {}
            }
            event.kind == kind
                && (actor.id.starts_with(wanted)
                    || actor
                        .attributes
                        .get("name")
                        .is_some_and(|name| name.starts_with(wanted)))
        })
    };
    // The other filters name a type of object.
    let is_object = |key: &&&str| !matches!(**key, "type" | "event" | "scope" | "label" | "image");
    // The filter `exec_create` matches `exec_create: cmd`.
    let action = event.action.split(':').next().unwrap_or_default();
    filters.exact("type", &event.kind)
        && filters.any("event", |wanted| wanted == action || wanted == event.action)
        && filters.exact("scope", &event.scope)
        && filters.labels("label", &actor.attributes)
        && FILTERS.iter().filter(is_object).all(|kind| of_kind(kind))
        && filters.any("image", |wanted| {
            // The image filter also matches containers.
            let name = if event.kind == "image" {
                "name"
            } else {
                "image"
            };
            let name = actor.attributes.get(name).map_or("", String::as_str);
            [actor.id.as_str(), name]
                .iter()
                .any(|image| *image == wanted || repository_of(image) == wanted)
        })
}

#[cfg(test)]
mod tests {
    use super::{container_events::local_event, *};

    #[test]
    fn event_filters_follow_docker_rules() {
        let event = |kind: &'static str, action: &str, id: &str, attributes: &[(&str, &str)]| {
            let pairs = attributes
                .iter()
                .map(|&(k, v)| (k.to_owned(), v.to_owned()));
            local_event(
                Timestamp::EPOCH,
                kind,
                action,
                id.to_owned(),
                pairs.collect(),
            )
        };
        let image = ("image", "r.io:5000/app:1@sha256:00");
        let healthy = event(
            "container",
            "health_status: healthy",
            "c0ffee",
            &[("name", "web.1.x"), image],
        );
        let pulled = event("image", "pull", "app:1", &[("name", "app")]);
        let finds = |filter: &str, event: &Event| {
            let filters = Filters::parse(filter, false).unwrap();
            wanted(&filters, event)
        };
        for filter in [
            r#"{"event":["health_status"]}"#,
            r#"{"event":["health_status: healthy"]}"#,
            r#"{"container":["c0f"]}"#,
            r#"{"container":["web"],"type":["container"]}"#,
            r#"{"image":["r.io:5000/app"]}"#,
            r#"{"image":["r.io:5000/app:1@sha256:00"]}"#,
        ] {
            assert!(finds(filter, &healthy), "{filter}");
            assert!(!finds(filter, &pulled), "{filter}");
        }
        assert!(!finds(r#"{"image":["r.io:5000/ap"]}"#, &healthy));
        assert!(finds(r#"{"image":["app"]}"#, &pulled));
        assert!(finds(r#"{"image":["app:1"]}"#, &pulled));
    }
}

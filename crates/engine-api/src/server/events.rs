//! `GET /events`: swarm events, derived from commits, and the events of this node's containers, images and volumes (moby
//! `daemon/cluster/noderunner.go`, `daemon/events.go`).

use std::sync::Arc;

use axum::{Extension, extract::State, response::Response};
use futures_util::{StreamExt, future, stream};
use shoal_manager::ObjectChange;
use shoal_types::{
    NodeId, Timestamp,
    object::{Node, Service},
    spec::ServiceMode,
};
use tokio::time::{Duration, sleep};
use tokio_stream::wrappers::BroadcastStream;

use super::{
    Backend,
    error::{ApiError, ApiResult},
    filters::Filters,
    query::Query,
    routes::repository,
    stream::json_lines,
    version::ApiVersion,
};
use crate::{
    swarm::Change,
    wire::{Actor, Event, Map},
};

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
];

/// Streams the stored events from `since`, then new events until `until`. As in Docker, `until` alone includes all stored events,
/// and a request with neither includes none.
pub(crate) async fn events(
    State(backend): State<Backend>,
    version: Option<Extension<ApiVersion>>,
    query: Query,
) -> ApiResult<Response> {
    let filters = query.filters(FILTERS)?;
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
    let is_old = version.is_some_and(|version| version.minor < 46);
    backend.journal.catch_up().await;
    let nothing = end.map_or(Timestamp(i64::MAX), |_| Timestamp::EPOCH);
    let (past, live) = backend.journal.read(since.unwrap_or(nothing));
    // Events that a slow reader missed are lost, as in Docker.
    let live = BroadcastStream::new(live).filter_map(|event| future::ready(event.ok()));
    // The response head is sent at once, because the first event may be hours away.
    let events = stream::iter(past)
        .chain(live.chain(stream::pending()).take_until(deadline(end)))
        .filter(move |event| future::ready(in_time(event, end) && wanted(&filters, event)))
        .filter(move |event| {
            future::ready(!(is_old && event.kind == "image" && event.action == "create"))
        })
        .map(Arc::unwrap_or_clone);
    Ok(json_lines(events))
}

fn in_time(event: &Event, end: Option<Timestamp>) -> bool {
    end.is_none_or(|end| event.time_nano <= end.0)
}

async fn deadline(end: Option<Timestamp>) {
    let Some(end) = end else {
        return future::pending().await;
    };
    let now = jiff::Timestamp::now().as_nanosecond();
    let left = i128::from(end.0) - now;
    if let Ok(nanos) = u64::try_from(left) {
        sleep(Duration::from_nanos(nanos)).await;
    }
}

fn wanted(filters: &Filters, event: &Event) -> bool {
    let actor = &event.actor;
    let of_kind = |kind: &str| {
        filters.any(kind, |wanted| {
            event.kind == kind
                && (actor.id.starts_with(wanted)
                    || actor
                        .attributes
                        .get("name")
                        .is_some_and(|name| name.starts_with(wanted)))
        })
    };
    // The filter `exec_create` matches `exec_create: cmd`.
    let action = event.action.split(':').next().unwrap_or_default();
    filters.exact("type", &event.kind)
        && filters.any("event", |wanted| wanted == action || wanted == event.action)
        && filters.exact("scope", &event.scope)
        && filters.labels("label", &actor.attributes)
        && [
            "container",
            "volume",
            "network",
            "daemon",
            "service",
            "node",
            "secret",
            "config",
            "plugin",
            "builder",
        ]
        .iter()
        .all(|kind| of_kind(kind))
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
                .any(|image| *image == wanted || repository(image) == wanted)
        })
}

/// Builds an event of this node. Events of containers and images also have the fields of API versions before 1.22.
pub(super) fn local_event(
    at: Timestamp,
    kind: &str,
    action: &str,
    id: String,
    attributes: Map,
) -> Event {
    let mut event = message(kind, action, id, attributes, "local", at);
    if matches!(kind, "container" | "image") {
        action.clone_into(&mut event.status);
        event.id = event.actor.id.clone();
    }
    if kind == "container" {
        event.from = event
            .actor
            .attributes
            .get("image")
            .cloned()
            .unwrap_or_default();
    }
    event
}

fn message(
    kind: &str,
    action: &str,
    id: String,
    attributes: Map,
    scope: &str,
    at: Timestamp,
) -> Event {
    Event {
        kind: kind.to_owned(),
        action: action.to_owned(),
        actor: Actor { id, attributes },
        scope: scope.to_owned(),
        time: at.0.div_euclid(1_000_000_000),
        time_nano: at.0,
        ..Event::default()
    }
}

/// Returns the events of one commit. As in Docker, tasks and the cluster object have none.
pub(super) fn of_change(change: &Change) -> Vec<Event> {
    change
        .objects
        .iter()
        .filter_map(|object| of_object(object, change.at))
        .collect()
}

fn of_object(object: &ObjectChange, at: Timestamp) -> Option<Event> {
    let swarm = |kind: &str, action: &str, id: String, attributes: Map| {
        Some(message(kind, action, id, attributes, "swarm", at))
    };
    let named = |name: &str| Map::from([("name".to_owned(), name.to_owned())]);
    match object {
        ObjectChange::Node { before, after } => {
            let node = after.as_ref().or(before.as_ref())?;
            let action = action(before.is_some(), after.is_some());
            let changed = node_changes(before.as_deref(), after.as_deref());
            // Heartbeats and node descriptions produce no events.
            if action == "update"
                && changed.is_empty()
                && same_node_spec(before.as_deref(), after.as_deref())
            {
                return None;
            }
            let mut attributes = named(name_of(node));
            attributes.extend(changed);
            swarm("node", action, node.id.to_string(), attributes)
        }
        ObjectChange::Service { before, after } => {
            let service = after.as_ref().or(before.as_ref())?;
            let mut attributes = named(&service.spec.name);
            attributes.extend(service_changes(before.as_deref(), after.as_deref()));
            let action = action(before.is_some(), after.is_some());
            swarm("service", action, service.id.to_string(), attributes)
        }
        ObjectChange::Network { before, after } => {
            let network = after.as_ref().or(before.as_ref())?;
            let action = action(before.is_some(), after.is_some());
            let attributes = named(&network.spec.name);
            swarm("network", action, network.id.to_string(), attributes)
        }
        ObjectChange::Named { before, after } => {
            let object = after.as_ref().or(before.as_ref())?;
            let action = action(before.is_some(), after.is_some());
            let (kind, id) = (object.kind().as_str(), object.id().to_string());
            swarm(kind, action, id, named(object.name()))
        }
        ObjectChange::Cluster { .. } | ObjectChange::Task { .. } => None,
    }
}

/// Returns the name that users know a node by.
fn name_of(node: &Node) -> &str {
    if node.spec.name.is_empty() {
        &node.description.hostname
    } else {
        &node.spec.name
    }
}

/// Returns one event each for the old and the new leader, unless it has left the swarm.
pub(super) fn leader_changed(
    state: &shoal_manager::State,
    before: &NodeId,
    after: &NodeId,
    at: Timestamp,
) -> Vec<Event> {
    let event = |id: &NodeId, leads: bool| {
        let node = state.node(id)?;
        let mut attributes = Map::from([("name".to_owned(), name_of(node).to_owned())]);
        let (old, new) = (!leads, leads);
        pair(
            &mut attributes,
            "leader",
            &old.to_string(),
            &new.to_string(),
        );
        Some(message(
            "node",
            "update",
            id.to_string(),
            attributes,
            "swarm",
            at,
        ))
    };
    [event(before, false), event(after, true)]
        .into_iter()
        .flatten()
        .collect()
}

fn action(before: bool, after: bool) -> &'static str {
    match (before, after) {
        (false, _) => "create",
        (true, true) => "update",
        (true, false) => "remove",
    }
}

fn same_node_spec(before: Option<&Node>, after: Option<&Node>) -> bool {
    before.map(|n| &n.spec) == after.map(|n| &n.spec)
}

/// Adds `x.new` and `x.old` for a value that changed.
fn pair(out: &mut Map, name: &str, old: &str, new: &str) {
    if old != new {
        out.insert(format!("{name}.new"), new.to_owned());
        out.insert(format!("{name}.old"), old.to_owned());
    }
}

fn node_changes(before: Option<&Node>, after: Option<&Node>) -> Map {
    let mut out = Map::new();
    if let (Some(old), Some(new)) = (before, after) {
        let availability = |n: &Node| n.spec.availability.as_str();
        pair(
            &mut out,
            "availability",
            availability(old),
            availability(new),
        );
        pair(
            &mut out,
            "role",
            old.spec.role.as_str(),
            new.spec.role.as_str(),
        );
        pair(
            &mut out,
            "state",
            old.status.state.as_str(),
            new.status.state.as_str(),
        );
    }
    out
}

fn service_changes(before: Option<&Service>, after: Option<&Service>) -> Map {
    let mut out = Map::new();
    if let (Some(old), Some(new)) = (before, after) {
        let image = |s: &Service| s.spec.task.container.image.clone();
        pair(&mut out, "image", &image(old), &image(new));
        let replicas = |s: &Service| match s.spec.mode {
            ServiceMode::Replicated { replicas } => replicas.to_string(),
            _ => String::new(),
        };
        pair(&mut out, "replicas", &replicas(old), &replicas(new));
        let update = |s: &Service| s.update.as_ref().map_or("", |u| u.state.as_str());
        if !update(new).is_empty() {
            pair(&mut out, "updatestate", update(old), update(new));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_found_as_in_docker() {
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
            let filters = Filters::parse(filter, FILTERS).unwrap();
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

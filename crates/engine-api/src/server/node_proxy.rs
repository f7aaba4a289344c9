//! Requests about containers of tasks, passed on to the node that has them.
//!
//! Every manager knows where a task runs, but only the one that leads has connections to the agents. So the request goes from
//! the manager that was asked to the leader, which names no container itself, and from there to the node: [`ON_NODE`] says
//! which. Both ways stream, so that a terminal, a log that is followed and a copied file work as on the node itself.

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{HeaderName, HeaderValue, Request, StatusCode, Uri, header, uri::PathAndQuery};
use hyper::upgrade::OnUpgrade;
use shoal_manager::State;
use shoal_types::{
    ContainerId, NodeId, TaskState,
    object::{Task, TaskPlace},
};

use super::{
    Engine,
    error::ApiError,
    forward::{exchange, strip, switched},
};
use crate::engine::{BoxDuplex, ContainerInfo, EngineError, Forward, SwarmState};

/// From a manager to the leader: the request is to be answered by that node.
pub(super) const ON_NODE: HeaderName = HeaderName::from_static("x-shoal-node");

/// The id of a process in a container begins with as much of the container's id.
const CONTAINER_OF_EXEC: usize = 32;

/// Where a container is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    node: NodeId,
    container: ContainerId,
}

/// Where the container is that a client's request is about, if this node does not have it and a task does.
pub(super) async fn place(engine: &Engine, path: &str) -> Option<Place> {
    let reference = reference(path)?;
    let own = engine.local.own();
    if own.is_some_and(|own| own.find(reference).is_ok()) {
        return None;
    }
    let control = engine.local.control()?;
    let place = choose(&control.local_state(), reference)?;
    let is_exact = |c: ContainerInfo| c.name == reference || c.id.as_str() == reference;
    let is_here = engine.any(place.container.as_str()).await.is_ok()
        || engine.any(reference).await.is_ok_and(is_exact)
        // A user has removed the container, and the task still names it.
        || matches!(engine.local.swarm(), SwarmState::Active(swarm) if swarm.node == place.node);
    (!is_here).then_some(place)
}

/// What a path calls the container that it is about.
fn reference(path: &str) -> Option<&str> {
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    match (segments.next()?, segments.next()?, segments.next()) {
        ("containers", "json" | "create" | "prune", None) => None,
        ("containers", reference, _) => Some(reference),
        ("exec", id, Some(_)) => id.get(..CONTAINER_OF_EXEC),
        _ => None,
    }
}

/// The container that a name, `SERVICE.SLOT`, an id or the beginning of one means: of several tasks of a slot the one that
/// runs, or else the latest.
fn choose(state: &State, reference: &str) -> Option<Place> {
    let found = state.tasks().filter_map(|task| {
        let container = task.status.container.as_ref()?.id;
        let is_it = container.as_str().starts_with(reference) || is_named(task, reference);
        is_it.then_some((task, container))
    });
    let best = found.max_by_key(|(task, _)| {
        let runs = task.status.state == TaskState::Running;
        (runs, task.meta.created_at, task.id)
    });
    let (task, container) = best?;
    let node = task.node?;
    Some(Place { node, container })
}

/// `SERVICE.SLOT`, or the whole `SERVICE.SLOT.TASK`.
fn is_named(task: &Task, reference: &str) -> bool {
    let rest = reference.strip_prefix(task.service_name.as_str());
    let Some((place, id)) = rest.and_then(|rest| {
        let rest = rest.strip_prefix('.')?;
        Some(
            rest.split_once('.')
                .map_or((rest, None), |(p, id)| (p, Some(id))),
        )
    }) else {
        return false;
    };
    let is_place = match &task.place {
        TaskPlace::Slot(slot) => place.parse() == Ok(slot.0),
        TaskPlace::Node(node) => place == node.as_str(),
    };
    is_place && id.is_none_or(|id| id == task.id.as_str())
}

/// Has the request answered where the container is.
pub(super) async fn ask(
    engine: &Engine,
    place: Place,
    mut request: Request<Body>,
    original: &Uri,
) -> Response {
    let original = with_container(original, &place.container);
    let to = match engine.local.forward().await {
        Ok(Forward::Here) => return of_node(engine, place.node, request, &original).await,
        Ok(Forward::To(leader)) => leader,
        Ok(Forward::Nobody(why)) => return ApiError::unavailable(why).into_response(),
        Err(error) => return ApiError::from(error).into_response(),
    };
    if let Ok(node) = HeaderValue::from_str(place.node.as_str()) {
        request.headers_mut().insert(ON_NODE, node);
    }
    pass_on(to, request, &original).await
}

/// The leader's part.
pub(super) async fn of_node(
    engine: &Engine,
    node: NodeId,
    mut request: Request<Body>,
    original: &Uri,
) -> Response {
    request.headers_mut().remove(ON_NODE);
    match engine.local.containers_of(node).await {
        Ok(stream) => pass_on(stream, request, original).await,
        Err(error @ EngineError::Unavailable(_)) => {
            ApiError::unavailable(error.to_string()).into_response()
        }
        Err(error) => ApiError::from(error).into_response(),
    }
}

/// The same request for the container's id: a slot means another container once its task is replaced.
fn with_container(original: &Uri, container: &ContainerId) -> Uri {
    let mut after = false;
    let segments = original.path().split('/').map(|segment| {
        let is_it = std::mem::replace(&mut after, segment == "containers");
        if is_it { container.as_str() } else { segment }
    });
    let mut path = segments.collect::<Vec<_>>().join("/");
    if let Some(query) = original.query() {
        path.push('?');
        path.push_str(query);
    }
    PathAndQuery::try_from(path).map_or_else(|_invalid| original.clone(), Uri::from)
}

async fn pass_on(stream: BoxDuplex, request: Request<Body>, original: &Uri) -> Response {
    let (mut parts, body) = request.into_parts();
    let upgrade = parts.extensions.remove::<OnUpgrade>();
    let mut outgoing = Request::new(body);
    *outgoing.method_mut() = parts.method;
    *outgoing.uri_mut() = original.clone();
    *outgoing.headers_mut() = parts.headers;
    strip(outgoing.headers_mut(), upgrade.is_some());
    let host = HeaderValue::from_static("api.shoal.localhost");
    outgoing.headers_mut().insert(header::HOST, host);
    match exchange(stream, outgoing).await {
        Ok(response) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
            switched(response, upgrade.as_ref())
        }
        Ok(mut response) => {
            strip(response.headers_mut(), false);
            response.map(Body::new)
        }
        Err(error) => {
            let text = format!("the container's node was lost before it answered: {error}");
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_its_container() {
        let container = "ab".repeat(32);
        let exec = format!("/exec/{container}/start");
        for (path, expected) in [
            ("/containers/web.1/json", Some("web.1")),
            ("/containers/web.1", Some("web.1")),
            ("/containers/json", None),
            ("/containers/json/json", Some("json")),
            ("/containers/create", None),
            (&exec, Some(&container[..32])),
            ("/exec/short/start", None),
            ("/images/json", None),
        ] {
            assert_eq!(reference(path), expected, "{path}");
        }
    }

    #[test]
    fn the_container_takes_the_place_of_its_name() {
        let container = ContainerId::from_random([7; 32]);
        let asked = Uri::from_static("/v1.47/containers/web.1/logs?stdout=1&tail=5");
        let expected = format!("/v1.47/containers/{container}/logs?stdout=1&tail=5");
        assert_eq!(with_container(&asked, &container).to_string(), expected);
        let exec = Uri::from_static("/exec/abc/start");
        assert_eq!(with_container(&exec, &container), exec);
    }
}

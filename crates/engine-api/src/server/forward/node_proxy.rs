//! Forwards requests about a task's container or a volume to the node that has it.
//!
//! Every manager knows where a task runs, but only the leader is connected to the agents. A request therefore goes from the
//! receiving manager to the leader, with the target node in [`ON_NODE`], and from the leader to that node.

use axum::{extract::Request, response::Response};
use http::{HeaderMap, HeaderName, StatusCode};
use shoal_manager::{State, export_source, volume_owner};
use shoal_types::{
    ContainerId, NodeId, TaskState,
    object::{Task, TaskSlot},
};

use super::proxy::{self, ON_NODE};
use crate::{
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
        find,
    },
    swarm::{BoxDuplex, Forward, SwarmState},
};

/// The epoch that a node's copy of a volume must have to be exported.
pub(in crate::server) const VOLUME_EPOCH: HeaderName =
    HeaderName::from_static("x-shoal-volume-epoch");

/// The stack whose label an imported volume gets.
pub(in crate::server) const VOLUME_STACK: HeaderName =
    HeaderName::from_static("x-shoal-volume-stack");

/// An exec ID starts with this many characters of its container's ID.
const EXEC_ID_PREFIX: usize = 32;

/// A task's container and its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::server) struct Location {
    pub(in crate::server) node: NodeId,
    pub(in crate::server) container: ContainerId,
}

/// Finds a task's container on another node. Returns `None` if this node should serve the request.
pub(in crate::server) async fn locate(backend: &Backend, reference: &str) -> Option<Location> {
    if backend.engine.find_standalone(reference).is_ok() {
        return None;
    }
    let control = backend.membership.control()?;
    let location = find_task(&control.local_state(), reference)?;
    let is_exact =
        |c: shoal_engine::Snapshot| c.name() == reference || c.id().as_str() == reference;
    let is_here = backend.engine.inspect(location.container.as_str()).await.is_ok()
        || backend.engine.inspect(reference).await.is_ok_and(is_exact)
        // Serve the request here if the task is on this node, even if a user has removed its container.
        || matches!(backend.membership.swarm(), SwarmState::Active(swarm) if swarm.node == location.node);
    (!is_here).then_some(location)
}

/// Like [`locate`], for the container of an exec process.
pub(in crate::server) async fn locate_exec(backend: &Backend, id: &str) -> Option<Location> {
    locate(backend, id.get(..EXEC_ID_PREFIX)?).await
}

/// Returns the other node that serves a request for the volume `name`: `requested`, or else the volume's home, or else the
/// node that has it. Returns `None` if this node should serve the request.
pub(in crate::server) async fn locate_volume(
    backend: &Backend,
    name: &str,
    requested: &str,
    is_export: bool,
) -> ApiResult<Option<NodeId>> {
    if requested.is_empty() && backend.membership.control().is_none() {
        return Ok(None);
    }
    let state = backend.manager()?.local_state();
    let used = if is_export && requested.is_empty() {
        export_source(&state, name)
            .map_err(|error| ApiError::new(StatusCode::CONFLICT, error.to_string()))?
    } else {
        None
    };

    let node = if !requested.is_empty() {
        find::node(&state, requested)?
    } else if let Some(node) = used.and_then(|id| state.node(&id)) {
        node
    } else if let Some(home) = state.volume(name).and_then(|volume| volume.body.home) {
        state.node(&home).ok_or_else(|| {
            let message = format!(
                "the home of volume {name} has left the cluster: select a node with --node"
            );
            ApiError::new(StatusCode::CONFLICT, message)
        })?
    } else if state.volume(name).is_none() && backend.engine.inspect_volume(name).await.is_ok() {
        return Ok(None);
    } else {
        let holders: Vec<_> = state.volume_copies(name).map(|(node, _)| node).collect();
        match holders[..] {
            [] => return Ok(None),
            [only] => only,
            _ => {
                let message = format!(
                    "volume {name} is on several nodes and has no home: select a node with --node"
                );
                return Err(ApiError::new(StatusCode::CONFLICT, message));
            }
        }
    };
    if node.id == backend.managed_swarm()?.node {
        return Ok(None);
    }
    Ok(Some(node.id))
}

/// Finds the node `reference`. Returns `None` if it is empty or names this node.
pub(in crate::server) fn locate_node(
    backend: &Backend,
    reference: &str,
) -> ApiResult<Option<NodeId>> {
    if reference.is_empty() {
        return Ok(None);
    }
    let state = backend.manager()?.local_state();
    let (node, own) = (
        find::node(&state, reference)?.id,
        backend.managed_swarm()?.node,
    );
    Ok((node != own).then_some(node))
}

/// Sets [`VOLUME_EPOCH`] if the request is for the current data of a volume that has some.
pub(in crate::server) fn require_current_copy(
    backend: &Backend,
    name: &str,
    headers: &mut HeaderMap,
) {
    if let Some(control) = backend.membership.control()
        && let Some(volume) = control.local_state().volume(name)
        && volume.body.has_data
    {
        headers.insert(VOLUME_EPOCH, volume.body.epoch.into());
    }
}

/// Sets [`VOLUME_STACK`] if the volume belongs to a stack. A worker does not know the services.
pub(in crate::server) fn add_volume_stack(backend: &Backend, name: &str, headers: &mut HeaderMap) {
    if let Some(control) = backend.membership.control()
        && let Some(stack) = volume_owner(&control.local_state(), name)
        && let Ok(stack) = stack.try_into()
    {
        headers.insert(VOLUME_STACK, stack);
    }
}

/// Finds a task's container by name, `SERVICE.SLOT`, ID or ID prefix. Prefers the running task of a slot, then the newest.
fn find_task(state: &State, reference: &str) -> Option<Location> {
    let found = state.tasks().filter_map(|task| {
        let container = task.status.container.as_ref()?.id;
        let matches = container.as_str().starts_with(reference) || is_named(task, reference);
        matches.then_some((task, container))
    });
    let (task, container) = found.max_by_key(|(task, _)| {
        let is_running = task.status.state == TaskState::Running;
        (is_running, task.meta.created_at, task.id)
    })?;
    let node = task.node?;
    Some(Location { node, container })
}

/// Whether `reference` is the task's `SERVICE.SLOT` or `SERVICE.SLOT.TASK`.
fn is_named(task: &Task, reference: &str) -> bool {
    let rest = reference.strip_prefix(task.service_name.as_str());
    let Some(rest) = rest.and_then(|rest| rest.strip_prefix('.')) else {
        return false;
    };
    let (slot, id) = rest.split_once('.').unwrap_or((rest, task.id.as_str()));
    let is_slot = match &task.slot {
        TaskSlot::Slot(number) => slot.parse() == Ok(number.0),
        TaskSlot::Node(node) => slot == node.as_str(),
    };
    is_slot && id == task.id.as_str()
}

/// Forwards a client's request to `node`, through the leader.
pub(in crate::server) async fn forward(
    backend: &Backend,
    node: NodeId,
    request: Request,
) -> ApiResult<Response> {
    match backend.membership.forward().await? {
        Forward::Here => send_to_node(backend, node, request).await,
        Forward::To(leader) => send(leader, request, Some(node)).await,
        Forward::Nobody(reason) => Err(ApiError::unavailable(reason)),
    }
}

/// Returns the node that the leader should forward this request to, if the sending manager named one.
pub(in crate::server) fn target(headers: &HeaderMap) -> Option<NodeId> {
    headers.get(ON_NODE)?.to_str().ok()?.parse().ok()
}

/// Forwards a request from the leader to `node`.
pub(in crate::server) async fn send_to_node(
    backend: &Backend,
    node: NodeId,
    request: Request,
) -> ApiResult<Response> {
    send(backend.membership.containers_of(node).await?, request, None).await
}

async fn send(stream: BoxDuplex, request: Request, on_node: Option<NodeId>) -> ApiResult<Response> {
    let response = proxy::send(stream, request, on_node).await;
    response.map_err(|error| {
        let message = format!("lost the connection to the container's node: {error}");
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

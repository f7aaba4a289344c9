//! The retirement of a node. Docker lacks this endpoint.

use std::{path::PathBuf, time::Duration};

use axum::{
    Extension,
    body::{Body, Bytes, to_bytes},
    extract::Path,
    response::{IntoResponse, Response},
};
use http::{Method, Request, StatusCode};
use shoal_manager::{
    Backups, Control, State,
    retirement::{self, Action, Inventory, Successor},
};
use shoal_types::{
    NodeId, Timestamp, host_path,
    object::{Node, NodeState},
    wire::SnapshotKind,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        forward::{leader_proxy::LeaderRequest, node_proxy},
        query::Query,
    },
    wire::{self, json},
};

const NODE_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY: Duration = Duration::from_millis(500);
const MAX_RESPONSE: usize = 64 << 20;

/// Forwards the request. If it has demoted this manager, no further request can arrive here, so
/// the node leaves by itself. The leader then removes it.
pub(crate) async fn forward(
    backend: Backend,
    query: Query,
    Extension(mut leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    let request: wire::RetireRequest = json::from_slice(leader.body()).unwrap_or_default();
    leader.extend_timeout(NODE_TIMEOUT);
    if !request.finish || query.flag("dryRun") {
        return leader.send().await;
    }

    let own = backend.managed_swarm()?.node;
    // The demotion closes the connections of tokens, which must not cancel this.
    let task = tokio::spawn(async move {
        let response = leader.send().await?;
        if response.status() != StatusCode::OK {
            return Ok(response);
        }

        let body = to_bytes(response.into_body(), MAX_RESPONSE)
            .await
            .map_err(unavailable)?;
        let mut plan: wire::RetirePlan = json::from_slice(&body).map_err(unavailable)?;
        if plan.id == own.as_str() && plan.is_empty {
            leave(&backend).await?;
            plan.steps.clear();
        }
        Ok(Json(plan).into_response())
    });
    task.await.map_err(unavailable)?
}

fn unavailable(error: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(error.to_string())
}

/// The file that tells a retired server from one that never had a swarm.
pub(super) fn marker(backend: &Backend) -> PathBuf {
    PathBuf::from(&backend.info.borrow().data_root).join("engine/retired")
}

/// Leaves the swarm as soon as the node's demotion has taken effect.
pub(super) async fn leave(backend: &Backend) -> ApiResult<()> {
    if let Err(error) = tokio::fs::write(marker(backend), "").await {
        tracing::warn!(%error, "failed to record that this node was retired");
    }

    let deadline = Instant::now() + NODE_TIMEOUT;
    loop {
        let was_manager = backend.membership.control().is_some();
        match backend.membership.leave(false).await {
            Err(_) if was_manager && Instant::now() < deadline => sleep(RETRY).await,
            left => return Ok(left?),
        }
    }
}

pub(crate) async fn step(
    backend: Backend,
    Path(reference): Path<String>,
    query: Query,
    Json(request): Json<wire::RetireRequest>,
) -> ApiResult<Json<wire::RetirePlan>> {
    let control = backend.manager()?;
    let (state, is_dry) = (control.state().await?, query.flag("dryRun"));
    if let Some(plan) = ended(&state, &reference) {
        return Ok(Json(plan));
    }

    let (node, now) = (find::node(&state, &reference)?, shoal_engine::clock::now());
    let since = if request.since == 0 {
        now
    } else {
        Timestamp(request.since)
    };
    let successor = match (
        request.successor.as_str(),
        request.planned_successor.as_str(),
    ) {
        ("", "") => None,
        ("", name) if is_dry => Some(Successor::Planned(name)),
        (reference, _) => Some(Successor::Node(find::node(&state, reference)?.id)),
    };
    let decide = |state: &State, inventory: Option<&Inventory>| -> ApiResult<_> {
        let node = find::node(state, node.id.as_str())?.clone();
        let mut plan = retirement::plan(state, &node, successor, inventory, since, now)?;
        while request.give_up && plan.steps[0].0 == Action::Await {
            plan.losses
                .insert(format!("failed to {}", plan.steps.remove(0).1));
        }
        Ok((node, plan))
    };

    // The node measures its volumes for this, so it is asked only before the steps that lose data.
    let steps = decide(&state, None)?.1.steps;
    let is_released = steps.iter().all(|(action, _)| *action != Action::Release);
    let (state, (inventory, losses)) = if !is_released
        && (is_dry || (!request.prepare && matches!(steps[0].0, Action::Set(_) | Action::Release)))
    {
        let found = inspect(&backend, &control, &state, node).await?;
        (control.state().await?, found)
    } else {
        (state.clone(), (None, Vec::new()))
    };
    let (node, mut plan) = decide(&state, inventory.as_ref())?;
    plan.losses.extend(losses);

    let action = plan.steps[0].0.clone();
    let may_continue = request.force || (plan.losses.is_empty() && plan.stranded.is_empty());
    let is_empty = may_continue && (is_released || action == Action::Release);
    let is_preparing = plan.preparations > 0;
    let performs = if request.prepare {
        is_preparing
    } else {
        may_continue && (request.finish || !is_empty)
    };
    if performs && !is_dry {
        if action == Action::Remove {
            // A node that cannot leave, such as one with a stalled disk, is removed all the same.
            let _ = timeout(NODE_TIMEOUT, dismiss(&backend, &control, node.id)).await;
        }
        Box::pin(control.retire_node(&state, &node, &action, request.force)).await?;
    }

    Ok(Json(wire::RetirePlan {
        id: node.id.to_string(),
        steps: plan.steps.into_iter().map(|(_, text)| text).collect(),
        losses: Vec::from_iter(plan.losses),
        notes: Vec::from_iter(plan.notes),
        since: since.0,
        is_moving: action == Action::AwaitMove,
        is_empty,
        preparations: plan.preparations.try_into().unwrap_or(0),
        has_successor: successor.is_some(),
        stranded: Vec::from_iter(plan.stranded),
        is_forced: request.force
            || retirement::retirements(&state)
                .iter()
                .any(|own| own.node == node.id && own.is_forced),
        ..wire::RetirePlan::default()
    }))
}

/// Asks the node to leave until it has. A former leader must first connect to its successor.
async fn dismiss(backend: &Backend, control: &Control, id: NodeId) {
    let is_member = || {
        control
            .local_state()
            .node(&id)
            .is_some_and(|own| own.status.state != NodeState::Down)
    };
    while is_member() {
        // Leaving ends the connection that would carry the response.
        ask(backend, id, Method::POST, "/swarm/leave?retired=1").await;
        sleep(RETRY).await;
    }
}

/// Returns the result for a node that is gone. A short name must not select another node by its ID's prefix.
fn ended(state: &State, reference: &str) -> Option<wire::RetirePlan> {
    let mut records = retirement::retirements(state).iter();
    let record = records.rfind(|own| own.name == reference || own.node.as_str() == reference)?;
    let exists = state.nodes().any(|own| {
        own.id == record.node || own.description.hostname == reference || own.spec.name == reference
    });

    (record.is_released && !exists).then(|| wire::RetirePlan {
        id: record.node.to_string(),
        is_empty: true,
        is_forced: record.is_forced,
        was_down: record.was_down,
        ..wire::RetirePlan::default()
    })
}

/// Returns what the node has, and the losses that only a test reveals.
async fn inspect(
    backend: &Backend,
    control: &Control,
    state: &State,
    node: &Node,
) -> ApiResult<(Option<Inventory>, Vec<String>)> {
    let mut losses = Vec::new();
    let backups = Backups::new(control.clone());
    if let Some(path) = backups.unshared_directory(node.id).await {
        losses.push(format!("the backups are in {path}, which another node cannot use. Share that directory with all nodes, or change the target"));
    }
    if node.status.state == NodeState::Down {
        return Ok((None, losses));
    }

    let body = ask(
        backend,
        node.id,
        Method::GET,
        "/v1.51/system/df?type=container&type=volume&type=image",
    )
    .await;
    let Some(usage) = body.and_then(|body| json::from_slice::<wire::DiskUsage>(&body).ok()) else {
        losses.push(
            "the node failed to list its containers and volumes. See: shoal status".to_owned(),
        );
        return Ok((None, losses));
    };

    for name in retirement::unpinned_images(state) {
        if has_last_copy(backend, state, node.id, name).await {
            losses.push(format!("image {name} is on no other node and came from no registry, but a service or its rollback needs it. Copy it to the other nodes with \"shoal save\" and \"shoal load\""));
        }
    }
    losses.extend(lasting_snapshots(control, state, node).await?);
    Ok((Some(inventory(usage)), losses))
}

/// Describes the snapshots on `node` that only a user may delete. They do not move with a volume.
async fn lasting_snapshots(
    control: &Control,
    state: &State,
    node: &Node,
) -> ApiResult<Vec<String>> {
    let mut losses = Vec::new();
    let copies = node.description.extensions.volumes.keys();
    let protected = state
        .volumes()
        .filter(|own| own.extensions.protect.is_some());
    let protected: Vec<_> = protected.map(|own| &own.name).collect();

    for volume in copies.filter(|name| protected.contains(name)) {
        for (holder, snapshot) in control.volume_snapshots(volume).await?.found {
            let name = snapshot.name;
            if holder == node.id
                && matches!(
                    SnapshotKind::of(&name),
                    SnapshotKind::Manual | SnapshotKind::Diverged
                )
            {
                losses.push(format!("the snapshot {name} of volume {volume} cannot move. Keep its data with \"shoal volume restore {volume} --from {name} --as NAME\", and run: shoal volume snapshot rm {volume} {name}"));
            }
        }
    }
    Ok(losses)
}

/// Returns whether `node` has built or loaded the image `name`, and no other node has it.
async fn has_last_copy(backend: &Backend, state: &State, node: NodeId, name: &str) -> bool {
    let path = format!("/v1.51/images/{name}/json");
    let body = ask(backend, node, Method::GET, &path).await;
    let image = body.and_then(|body| json::from_slice::<wire::ImageInspect>(&body).ok());
    // An image from another node has its ID as a digest.
    if image.is_none_or(|own| {
        own.repo_digests
            .iter()
            .any(|digest| !digest.ends_with(&own.id))
    }) {
        return false;
    }

    let others: Vec<NodeId> = state
        .nodes()
        .filter(|own| own.id != node && own.status.state == NodeState::Ready)
        .map(|own| own.id)
        .collect();
    for other in others {
        if ask(backend, other, Method::GET, &path).await.is_some() {
            return false;
        }
    }
    true
}

fn inventory(usage: wire::DiskUsage) -> Inventory {
    let (tasks, standalone): (Vec<_>, Vec<_>) = usage
        .containers
        .iter()
        .flatten()
        .partition(|own| own.labels.contains_key("com.docker.swarm.task.id"));

    // A task's own volume has only shipped files if it is read-only, and no use once the task has ended.
    let is_disposable = |volume: &wire::Volume| {
        let uses = tasks.iter().flat_map(|task| {
            let mounts = task.mounts.iter().filter(|own| own.name == volume.name);
            mounts.map(move |own| own.rw && task.state.is_active())
        });
        // After a reboot, an ended task has no container.
        let is_shipped = volume
            .labels
            .contains_key(shoal_types::project_files::PATH_LABEL);
        volume.labels.contains_key("com.docker.volume.anonymous")
            && uses.max().map_or(is_shipped, |is_written| !is_written)
    };
    let volumes = usage
        .volumes
        .into_iter()
        .flatten()
        .filter(|own| has_local_files(own) && !is_disposable(own));

    Inventory {
        containers: standalone.iter().map(|own| own.name().to_owned()).collect(),
        volumes: volumes.map(|own| own.name).collect(),
        tags: usage
            .images
            .into_iter()
            .flatten()
            .flat_map(|own| own.repo_tags)
            .filter(|tag| !tag.starts_with('<'))
            .collect(),
    }
}

fn has_local_files(volume: &wire::Volume) -> bool {
    let options = volume.options.clone().unwrap_or_default();
    let is_local = options
        .get("device")
        .is_none_or(|device| device.starts_with("/dev/"))
        || host_path::of_options(&options).is_some_and(host_path::is_data);
    volume.driver == "local" && is_local && volume.usage.as_ref().is_none_or(|own| own.size != 0)
}

/// Returns the body of the node's response, if that is a success and arrives in time.
async fn ask(backend: &Backend, node: NodeId, method: Method, path: &str) -> Option<Bytes> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .body(Body::empty())
        .ok()?;
    let exchange = async {
        let response = node_proxy::send_to_node(backend, node, request)
            .await
            .ok()?;
        let response = response.status().is_success().then_some(response)?;
        to_bytes(response.into_body(), MAX_RESPONSE).await.ok()
    };
    timeout(NODE_TIMEOUT, exchange).await.ok().flatten()
}

//! The swarm's networks. These handlers run on the leader, or on a node that is not a manager.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use axum::{
    extract::Path,
    response::{IntoResponse, Response},
};
use http::StatusCode;
use shoal_manager::{State as Cluster, access::ObjectKind};
use shoal_types::{
    Desired, NetworkId, TaskState,
    object::{Network, Node, NodeState, Task},
    wire::NetworkAssignment,
};
use tokio::time::{Duration, sleep};

use super::view::{ListFilter, PruneFilter};
use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
        routes::containers::network_members,
        version::ApiVersion,
    },
    swarm::{Control, ControlError, SwarmState},
    wire,
};

/// How long a removal waits for tasks to stop, in addition to their grace period.
const STOP_MARGIN: Duration = Duration::from_secs(20);

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<Vec<wire::NetworkInspect>>> {
    let filter = ListFilter::parse(&query)?;
    let builtin = convert::builtin_networks().into_iter();
    let sees =
        |name: &str, labels: &wire::Map| caller.sees_object(ObjectKind::Network, name, labels);
    let builtin = builtin.filter(|network| {
        sees(&network.name, &wire::Map::new()) && filter.matches(network, true, || true)
    });
    let Ok(manager) = backend.manager() else {
        let networks = assigned(&backend).into_iter();
        let networks = networks.map(|network| redact::network(&caller, network));
        // A worker knows only the networks that it uses.
        let networks = networks.filter(|network| {
            filter.matches(network, convert::is_predefined(&network.name), || true)
        });
        let networks = networks.filter(|_| caller.stack().is_none());
        return Ok(Json(networks.chain(builtin).collect()));
    };
    let state = manager.state().await?;
    let networks = state.networks();
    let networks = networks.filter(|network| sees(&network.spec.name, &network.spec.labels));
    let networks = networks.filter_map(|network| {
        let shown = redact::network(&caller, convert::network_inspect(network));
        filter
            .matches(&shown, network.predefined, || is_used(&state, network))
            .then_some(shown)
    });
    Ok(Json(networks.chain(builtin).collect()))
}

/// Returns the swarm networks that a worker knows.
fn assigned(backend: &Backend) -> Vec<wire::NetworkInspect> {
    let networks = backend.membership.assigned_networks();
    let show = |network: &Arc<NetworkAssignment>| {
        let known = backend.engine.networks().known(network.id.as_str());
        convert::assigned_network(network, known.as_ref())
    };
    networks.iter().map(show).collect()
}

/// Finds a network by ID, name or unique ID prefix, as Docker does.
fn find_local(
    networks: Vec<wire::NetworkInspect>,
    reference: &str,
) -> ApiResult<wire::NetworkInspect> {
    let is_exact = |n: &&wire::NetworkInspect| n.id.as_str() == reference || n.name == reference;
    if let Some(found) = networks.iter().find(is_exact) {
        return Ok(found.clone());
    }
    find::by_prefix("network", networks.into_iter(), |n| n.id.clone(), reference)
}

fn is_used(state: &Cluster, network: &Network) -> bool {
    network.spec.ingress
        || has_service(state, network.id)
        || state.tasks().any(|task| is_user(task, network.id))
        || state.nodes().any(|node| {
            let mut given = node
                .containers
                .iter()
                .flat_map(|container| &container.given);
            given.any(|(id, _)| *id == network.id)
        })
}

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Json<wire::NetworkInspect>> {
    let scope = query.text("scope");
    if let Some(mut network) = find::builtin_network(&id) {
        match (scope, network.name.as_str()) {
            ("" | "local", _) => {}
            // Services can use `host`, and clients look it up in the swarm scope.
            ("swarm", "host") => "swarm".clone_into(&mut network.scope),
            ("swarm", _) => return Err(find::none_in_swarm()),
            _ => return Err(ApiError::not_found("network", &id)),
        }

        if caller.stack().is_none() {
            network.containers = Some(network_members(&backend, &network.id).await?);
        }
        return Ok(Json(network));
    }
    if !matches!(scope, "" | "swarm") {
        return Err(ApiError::not_found("network", &id));
    }
    let Ok(manager) = backend.manager() else {
        let network = redact::network(&caller, find_local(assigned(&backend), &id)?);
        return Ok(Json(wire::NetworkInspect {
            containers: Some(network_members(&backend, &network.id).await?),
            ..network
        }));
    };
    let state = manager.state().await?;
    let network = find::network(&state, &id)?;
    if !caller.sees(&network.spec.labels) {
        // The members of a shared network belong to other stacks.
        return Ok(Json(redact::network(
            &caller,
            convert::network_inspect(network),
        )));
    }
    let is_verbose = query.flag("verbose");
    let mut shown = wire::NetworkInspect {
        containers: Some(network_members(&backend, network.id.as_str()).await?),
        peers: peers(&state, network),
        ..redact::network(&caller, convert::network_inspect(network))
    };
    if is_verbose || version.minor >= 52 {
        shown.services = services(&state, network);
    }
    super::usage::add_status(&mut shown, version);
    if !is_verbose {
        shown.services.clear();
    }
    Ok(Json(shown))
}

/// Returns the nodes that run tasks on the network. Every node is on the ingress network.
fn peers(state: &Cluster, network: &Network) -> Vec<wire::NetworkPeer> {
    let here = state.tasks().filter(|task| is_user(task, network.id));
    let here: BTreeSet<_> = here.filter_map(|task| task.node).collect();
    let nodes = state.nodes().filter(|node| {
        node.status.state == NodeState::Ready && (network.spec.ingress || here.contains(&node.id))
    });
    let peer = |node: &Arc<Node>| wire::NetworkPeer {
        name: node.description.hostname.clone(),
        ip: node.status.addr.clone(),
    };
    nodes.map(peer).collect()
}

fn services(state: &Cluster, network: &Network) -> BTreeMap<String, wire::NetworkServiceInfo> {
    let attached = state.services().filter_map(|service| {
        let tasks: Vec<_> = state
            .tasks_of(service.id)
            .filter(|task| task.status.state <= TaskState::Running)
            .filter_map(|task| {
                let endpoint = task.attachments.iter().find(|a| a.network == network.id)?;
                let host = task.node.and_then(|id| state.node(&id));
                let host = host
                    .map(|node| node.status.addr.clone())
                    .unwrap_or_default();
                Some(wire::NetworkTask {
                    name: task.name(),
                    endpoint_ip: if network.spec.is_configured_per_node() {
                        String::new()
                    } else {
                        endpoint.addr.to_string()
                    },
                    info: wire::Map::from([("Host IP".to_owned(), host)]),
                    ..wire::NetworkTask::default()
                })
            })
            .collect();
        let endpoint = service.endpoint.as_ref();
        let vip = endpoint.and_then(|e| e.virtual_ips.iter().find(|v| v.network == network.id));
        if tasks.is_empty() && vip.is_none() {
            return None;
        }
        let info = wire::NetworkServiceInfo {
            vip: vip.map(|v| v.addr.to_string()).unwrap_or_default(),
            tasks,
            ..wire::NetworkServiceInfo::default()
        };
        Some((service.spec.name.clone(), info))
    });
    attached.collect()
}

pub(crate) async fn create(
    backend: Backend,
    caller: Caller,
    Json(request): Json<wire::NetworkCreate>,
) -> ApiResult<Response> {
    let warning = convert::network_warnings(&request);
    let spec = convert::network_spec(request)?;
    let manager = backend.manager()?;
    if let Some(confinement) = caller.confinement() {
        confinement.network(&manager.local_state(), &spec)?;
    }
    let created = manager.create_network(spec).await;
    let id = created.map_err(|error| match error {
        // Docker checks the name before it asks the manager, so this is not an RPC error.
        ControlError::NameConflict { name, .. } => ApiError::new(
            StatusCode::CONFLICT,
            format!("network with name {name} already exists"),
        ),
        other => other.into(),
    })?;
    let created = wire::NetworkCreated {
        id: id.to_string(),
        warning,
    };
    Ok((StatusCode::CREATED, Json(created)).into_response())
}

pub(crate) async fn remove(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    let predefined = |name: &str| {
        let message = format!("{name} is a pre-defined network and cannot be removed");
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    };
    if let Some(network) = find::builtin_network(&id) {
        return predefined(&network.name);
    }
    // A locked or joining manager may have the network, although it does not know yet.
    let knows_networks = || {
        matches!(
            backend.membership.swarm(),
            SwarmState::Inactive | SwarmState::Active(_)
        )
    };
    if backend.membership.control().is_none() && knows_networks() {
        find_local(assigned(&backend), &id)?;
    }

    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let network = find::network(&state, &id)?;
    if network.predefined && !network.spec.ingress {
        return predefined(&network.spec.name);
    }
    let id = network.id;
    wait_for_stopping_tasks(&manager, id).await?;
    manager.remove_network(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The longest time that [`remove`] waits for tasks to stop.
pub(super) fn removal_timeout(state: &Cluster) -> Duration {
    let graces = state.tasks().map(|task| stop_time(task));
    STOP_MARGIN.saturating_add(graces.max().unwrap_or_default())
}

/// Returns the longest time that a task may take to drain and stop.
fn stop_time(task: &Task) -> Duration {
    let drain = task.extensions.routes.iter().map(|route| route.drain).max();
    task.spec
        .container
        .stop_grace
        .saturating_add(drain.unwrap_or_default())
}

/// Waits as long as the network's only users are tasks that are stopping. This is needed because `stack rm` removes networks
/// right after services, and does not retry.
async fn wait_for_stopping_tasks(manager: &Control, network: NetworkId) -> ApiResult<()> {
    let mut states = manager.watch();
    let graces = |state: &Cluster| {
        let users = state.tasks().filter(|task| is_user(task, network));
        users.map(|task| stop_time(task)).max()
    };
    let grace = graces(&*manager.state().await?).unwrap_or_default();
    let mut end = std::pin::pin!(sleep(STOP_MARGIN.saturating_add(grace)));
    loop {
        if !has_only_stopping_tasks(&*manager.state().await?, network) {
            return Ok(());
        }
        tokio::select! {
            Ok(()) = states.changed() => {}
            () = &mut end => return Ok(()),
        }
    }
}

fn has_only_stopping_tasks(state: &Cluster, network: NetworkId) -> bool {
    let mut users = state
        .tasks()
        .filter(|task| is_user(task, network))
        .peekable();
    !has_service(state, network)
        && users.peek().is_some()
        && users.all(|task| {
            // The orchestrator may not have stopped the tasks of a removed service yet.
            state.service(&task.service).is_none()
                || matches!(task.desired, Desired::Shutdown | Desired::Remove)
        })
}

fn has_service(state: &Cluster, network: NetworkId) -> bool {
    let mut attached = state.services().flat_map(|s| &s.spec.task.networks);
    attached.any(|n| n.network == network)
}

fn is_user(task: &Task, network: NetworkId) -> bool {
    task.status.state <= TaskState::Running && task.attachments.iter().any(|a| a.network == network)
}

/// Removes the networks that no service and no task uses.
pub(crate) async fn prune(backend: Backend, query: Query) -> ApiResult<Json<wire::NetworksPruned>> {
    let filter = PruneFilter::parse(&query)?;
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let mut pruned = wire::NetworksPruned::default();
    for network in state.networks() {
        if network.predefined
            || network.spec.ingress
            || is_used(&state, network)
            || !filter.matches(&network.spec.labels, network.meta.created_at)
        {
            continue;
        }
        match manager.remove_network(network.id).await {
            Ok(_) => {
                let deleted = pruned.deleted.get_or_insert_default();
                deleted.push(network.spec.name.clone());
            }
            // In the meantime, the network was removed or something started to use it.
            Err(
                ControlError::NotFound { .. }
                | ControlError::InUse { .. }
                | ControlError::Precondition { .. },
            ) => {}
            Err(error) => return Err(error.into()),
        }
    }
    backend.journal.note_pruned("network", 0);
    Ok(Json(pruned))
}

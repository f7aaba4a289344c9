//! Networks: those of the swarm here, and each node's own in [`own`].

pub(crate) mod own;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use axum::{
    extract::{Path, State},
    response::{IntoResponse, Response},
};
use futures_util::StreamExt;
use http::StatusCode;
use shoal_manager::State as Cluster;
use shoal_types::{
    Desired, NetworkId, TaskState,
    object::{Network, Node, NodeState, Task},
};
use tokio::time::{Duration, sleep};

use crate::{
    convert,
    engine::{ContainerInfo, ContainerState, ControlError, LocalNetwork},
    server::{
        Engine, Manager,
        body::Json,
        error::{ApiError, ApiResult},
        filters::{Filters, matches},
        find,
        query::Query,
        routes::{containers::endpoint_id, now},
    },
    wire,
};

/// How long a removal waits for tasks to end, beyond the time that they may take for it.
const LEAVING: Duration = Duration::from_secs(20);

const FILTERS: &[&str] = &["dangling", "driver", "id", "label", "name", "scope", "type"];

pub(crate) async fn list(
    State(engine): State<Engine>,
    query: Query,
) -> ApiResult<Json<Vec<wire::NetworkInspect>>> {
    let filters = query.filters(FILTERS)?;
    filters.one_of("scope", &["swarm", "local", "global"])?;
    filters.one_of("type", &["custom", "builtin"])?;
    let dangling = filters.flag("dangling")?;
    let is_wanted = |network: &wire::NetworkInspect, predefined, is_used: &dyn Fn() -> bool| {
        is_wanted(&filters, dangling, network, predefined, is_used)
    };
    let own = convert::own_networks().into_iter();
    let own = own.filter(|network| is_wanted(network, true, &|| true));
    let Ok(manager) = engine.manager() else {
        let networks = engine.local.local_networks().await?.into_iter();
        // A node is told of a network as long as something there uses it.
        let networks = networks
            .map(convert::local_network)
            .filter(|network| is_wanted(network, convert::is_predefined(&network.name), &|| true));
        return Ok(Json(networks.chain(own).collect()));
    };
    let state = manager.control.state().await?;
    let networks = state.networks().filter_map(|network| {
        let shown = convert::network_inspect(network);
        is_wanted(&shown, network.predefined, &|| is_used(&state, network)).then_some(shown)
    });
    Ok(Json(networks.chain(own).collect()))
}

fn is_wanted(
    filters: &Filters,
    dangling: Option<bool>,
    network: &wire::NetworkInspect,
    predefined: bool,
    is_used: &dyn Fn() -> bool,
) -> bool {
    let kind = if predefined { "builtin" } else { "custom" };
    let none = wire::Map::new();
    filters.any("id", |id| network.id.contains(id))
        && filters.any("name", |name| matches(name, &network.name))
        && filters.exact("driver", &network.driver)
        && filters.exact("scope", &network.scope)
        && filters.exact("type", kind)
        && filters.labels("label", network.labels.as_ref().unwrap_or(&none))
        && dangling.is_none_or(|wanted| wanted != is_used())
}

/// As in Docker: the whole id, then the name, then a prefix of one id only.
fn find_local(networks: Vec<LocalNetwork>, reference: &str) -> ApiResult<LocalNetwork> {
    let is_it = |n: &&LocalNetwork| n.id.as_str() == reference || n.name == reference;
    if let Some(found) = networks.iter().find(is_it) {
        return Ok(found.clone());
    }
    let begins = |n: &LocalNetwork| !reference.is_empty() && n.id.as_str().starts_with(reference);
    let mut begun = networks.into_iter().filter(begins);
    match (begun.next(), begun.next()) {
        (Some(only), None) => Ok(only),
        (None, _) => Err(ApiError::not_found("network", reference)),
        (Some(_), Some(_)) => Err(find::ambiguous("network", reference)),
    }
}

fn is_used(state: &Cluster, network: &Network) -> bool {
    network.spec.ingress
        || state
            .services()
            .any(|s| s.spec.task.networks.iter().any(|n| n.network == network.id))
        || state.tasks().any(|task| {
            task.status.state <= TaskState::Running
                && task.attachments.iter().any(|a| a.network == network.id)
        })
        || state.nodes().any(|node| {
            let mut given = node.containers.iter().flat_map(|place| &place.given);
            given.any(|(id, _)| *id == network.id)
        })
}

pub(crate) async fn inspect(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::NetworkInspect>> {
    let scope = query.text("scope");
    if let Some(mut network) = find::own_network(&id) {
        match (scope, network.name.as_str()) {
            ("" | "local", _) => {}
            // Services can be in it, and who makes one asks for it as the swarm's.
            ("swarm", "host") => "swarm".clone_into(&mut network.scope),
            ("swarm", _) => return Err(find::no_network_at_all()),
            _ => return Err(ApiError::not_found("network", &id)),
        }
        let containers = engine.local.containers().await?;
        network.containers = Some(members(&network.id, &containers));
        return Ok(Json(network));
    }
    if !matches!(scope, "" | "swarm") {
        return Err(ApiError::not_found("network", &id));
    }
    let Ok(manager) = engine.manager() else {
        let network = find_local(engine.local.local_networks().await?, &id)?;
        let containers = engine.local.containers().await?;
        return Ok(Json(wire::NetworkInspect {
            containers: Some(members(network.id.as_str(), &containers)),
            ..convert::local_network(network)
        }));
    };
    let state = manager.control.state().await?;
    let network = find::network(&state, &id)?;
    let containers = engine.local.containers().await?;
    Ok(Json(wire::NetworkInspect {
        containers: Some(members(network.id.as_str(), &containers)),
        services: if query.flag("verbose") {
            services(&state, network)
        } else {
            BTreeMap::new()
        },
        peers: peers(&state, network),
        ..convert::network_inspect(network)
    }))
}

/// The containers of this node that are in the network.
fn members(
    network: &str,
    containers: &[ContainerInfo],
) -> BTreeMap<String, wire::NetworkContainer> {
    let member = |container: &ContainerInfo| {
        if container.state == ContainerState::Exited {
            return None;
        }
        let endpoint = container.networks.iter().find(|n| n.id == network)?;
        let member = wire::NetworkContainer {
            name: container.name.clone(),
            endpoint_id: endpoint_id(container, endpoint),
            mac_address: endpoint.mac.clone(),
            ipv4_address: match endpoint.addr {
                Ipv4Addr::UNSPECIFIED => String::new(),
                addr => format!("{addr}/{}", endpoint.prefix),
            },
            ipv6_address: endpoint
                .v6
                .map(|v6| format!("{}/{}", v6.addr, v6.prefix))
                .unwrap_or_default(),
        };
        Some((container.id.to_string(), member))
    };
    containers.iter().filter_map(member).collect()
}

/// The nodes with containers of services in the network; published ports are on all.
fn peers(state: &Cluster, network: &Network) -> Vec<wire::NetworkPeer> {
    let living = state
        .tasks()
        .filter(|task| task.status.state <= TaskState::Running);
    let here = living.filter(|task| task.attachments.iter().any(|a| a.network == network.id));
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
                    endpoint_ip: endpoint.addr.to_string(),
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
    State(engine): State<Engine>,
    Json(request): Json<wire::NetworkCreate>,
) -> ApiResult<Response> {
    let warning = convert::network_warnings(&request);
    let spec = convert::network_spec(request)?;
    let manager = engine.manager()?;
    let created = manager.control.create_network(spec).await;
    let id = created.map_err(|error| match error {
        // Docker looks for the name itself before it asks the manager.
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

pub(crate) async fn remove(
    State(engine): State<Engine>,
    Path(id): Path<String>,
) -> ApiResult<StatusCode> {
    let manager = engine.manager()?;
    let predefined = |name: &str| {
        let message = format!("{name} is a pre-defined network and cannot be removed");
        Err(ApiError::new(StatusCode::FORBIDDEN, message))
    };
    if let Some(network) = find::own_network(&id) {
        return predefined(&network.name);
    }
    let state = manager.control.basis().await?;
    let network = find::network(&state, &id)?;
    if network.predefined && !network.spec.ingress {
        return predefined(&network.spec.name);
    }
    let id = network.id;
    until_left(&manager, id).await?;
    manager.control.remove_network(id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The longest that the leader may wait for tasks before it answers this request.
pub(in crate::server) async fn longest_wait(
    engine: &Engine,
    request: &http::request::Parts,
) -> Duration {
    if request.method != http::Method::DELETE || !request.uri.path().starts_with("/networks/") {
        return Duration::ZERO;
    }
    let grace = async {
        let state = engine.manager().ok()?.control.state().await.ok()?;
        state
            .tasks()
            .map(|task| task.spec.container.stop_grace)
            .max()
    };
    LEAVING.saturating_add(grace.await.unwrap_or_default())
}

/// Waits while the only users of a network are tasks that are told to end: whoever removes a stack removes its
/// networks right after its services, and does not ask twice.
async fn until_left(manager: &Manager, network: NetworkId) -> ApiResult<()> {
    let mut changes = manager.control.changes();
    let graces = |state: &Cluster| {
        let users = state.tasks().filter(|task| is_user(task, network));
        users.map(|task| task.spec.container.stop_grace).max()
    };
    let grace = graces(&*manager.control.state().await?).unwrap_or_default();
    let mut end = std::pin::pin!(sleep(LEAVING.saturating_add(grace)));
    loop {
        if !is_being_left(&*manager.control.state().await?, network) {
            return Ok(());
        }
        tokio::select! {
            change = changes.next() => {
                if change.is_none() {
                    return Ok(());
                }
            }
            () = &mut end => return Ok(()),
        }
    }
}

fn is_being_left(state: &Cluster, network: NetworkId) -> bool {
    let is_wanted = state
        .services()
        .any(|s| s.spec.task.networks.iter().any(|n| n.network == network));
    let mut users = state
        .tasks()
        .filter(|task| is_user(task, network))
        .peekable();
    !is_wanted
        && users.peek().is_some()
        && users.all(|task| {
            // Nobody may have come to tell a task whose service was removed just now.
            state.service(&task.service).is_none()
                || matches!(task.desired, Desired::Shutdown | Desired::Remove)
        })
}

fn is_user(task: &Task, network: NetworkId) -> bool {
    task.status.state <= TaskState::Running && task.attachments.iter().any(|a| a.network == network)
}

/// Removes the networks that no service and no task uses.
pub(crate) async fn prune(
    State(engine): State<Engine>,
    query: Query,
) -> ApiResult<Json<wire::NetworksPruned>> {
    let filters = query.filters(&["label", "label!", "until"])?;
    let until = filters.until(now())?;
    let manager = engine.manager()?;
    let state = manager.control.basis().await?;
    let mut pruned = wire::NetworksPruned::default();
    for network in state.networks() {
        if network.predefined
            || network.spec.ingress
            || is_used(&state, network)
            || !filters.labels("label", &network.spec.labels)
            || filters.spares("label!", &network.spec.labels)
            || until.is_some_and(|until| network.meta.created_at > until)
        {
            continue;
        }
        match manager.control.remove_network(network.id).await {
            Ok(()) => {
                let deleted = pruned.deleted.get_or_insert_default();
                deleted.push(network.spec.name.clone());
            }
            // Gone, or used, meanwhile.
            Err(ControlError::NotFound { .. } | ControlError::InUse(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    engine.journal.note_pruned("network", 0);
    Ok(Json(pruned))
}

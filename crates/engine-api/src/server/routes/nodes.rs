//! Nodes of the swarm.

use axum::extract::Path;

use crate::{
    convert,
    server::{backend::Backend, body::Json, error::ApiResult, find, query::Query},
    wire,
};

const FILTERS: &[&str] = &["id", "label", "membership", "name", "node.label", "role"];

pub(crate) async fn list(backend: Backend, query: Query) -> ApiResult<Json<Vec<wire::Node>>> {
    let manager = backend.manager()?;
    let mut filters = query.filters(FILTERS)?;
    filters.one_of_any_case("role", &["worker", "manager"])?;
    filters.one_of_any_case("membership", &["accepted", "pending"])?;
    let state = manager.state().await?;
    let nodes = state.nodes().filter(|node| {
        let (spec, description) = (&node.spec, &node.description);
        filters.prefix("id", node.id.as_str())
            && (filters.prefix("name", &spec.name) || filters.prefix("name", &description.hostname))
            && filters.exact("role", spec.role.as_str())
            && filters.exact("membership", "accepted")
            && filters.labels("label", &description.engine_labels)
            && filters.labels("node.label", &spec.labels)
    });
    let (swarm, usage) = (backend.managed_swarm()?, manager.usage());
    Ok(Json(
        nodes
            .map(|node| with_sickness(convert::node(node, &swarm), usage.sickness(node)))
            .collect(),
    ))
}

pub(crate) async fn inspect(
    backend: Backend,
    Path(id): Path<String>,
) -> ApiResult<Json<wire::Node>> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let node = find::node(&state, &id)?;
    let shown = convert::node(node, &backend.managed_swarm()?);
    let usage = manager.usage();
    Ok(Json(with_sickness(shown, usage.sickness(node))))
}

/// Docker has no state for a sick node, so it is a ready node with a message.
fn with_sickness(mut node: wire::Node, sickness: Option<&str>) -> wire::Node {
    if let Some(cause) = sickness
        && node.status.state == wire::NodeState::Ready
    {
        cause.clone_into(&mut node.status.message);
    }
    node
}

pub(crate) async fn update(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
    Json(spec): Json<wire::NodeSpec>,
) -> ApiResult<()> {
    let manager = backend.manager()?;
    let version = query.version("node")?;
    let spec = convert::node_spec(spec)?;
    let state = manager.basis().await?;
    let node = find::node(&state, &id)?.id;
    manager.update_node(node, version, spec).await?;
    Ok(())
}

pub(crate) async fn remove(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let node = find::node(&state, &id)?.id;
    manager.remove_node(node, query.flag("force")).await?;
    Ok(())
}

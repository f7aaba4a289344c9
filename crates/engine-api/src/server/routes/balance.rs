//! The balance of the nodes. Docker lacks these endpoints.

use axum::extract::Path;
use shoal_engine::clock::now;
use shoal_manager::balance::{self, Method};

use crate::{
    server::{backend::Backend, body::Json, error::ApiResult, find, query::Query},
    wire,
};

pub(crate) async fn plan(backend: Backend) -> ApiResult<Json<wire::BalancePlan>> {
    let control = backend.manager()?;
    let state = control.state().await?;
    let plan = balance::plan(&state, &control.usage(), now());

    let nodes = plan.nodes.iter().filter_map(|(id, [before, after])| {
        let node = state.node(id)?;
        Some(wire::BalanceNode {
            id: id.to_string(),
            hostname: node.description.hostname.clone(),
            memory_bytes: node.description.resources.memory_bytes,
            is_available: balance::is_healthy(node),
            tasks: before.stateless_tasks,
            planned_tasks: after.stateless_tasks,
            volumes: before.volumes,
            planned_volumes: after.volumes,
        })
    });
    Ok(Json(wire::BalancePlan {
        nodes: nodes.collect(),
        pause: plan.delays.join(", and "),
        moves: plan.moves.into_iter().map(show).collect(),
    }))
}

fn show(planned: balance::Move) -> wire::BalanceMove {
    let is_automatic = matches!(planned.method, Method::Automatic(_));
    let (task, volumes) = match planned.method {
        Method::Automatic(task) | Method::Restart(task) => (task.to_string(), Vec::new()),
        Method::Volumes(names) => (String::new(), names),
    };
    wire::BalanceMove {
        services: planned.services,
        task,
        volumes,
        from: planned.from.to_string(),
        to: planned.to.to_string(),
        is_automatic,
    }
}

pub(crate) async fn move_task(
    backend: Backend,
    Path(reference): Path<String>,
    query: Query,
) -> ApiResult<()> {
    let control = backend.manager()?;
    let state = control.state().await?;
    let (task, node) = (
        find::task(&state, &reference)?.id,
        find::node(&state, query.text("node"))?.id,
    );
    Ok(control.move_task(task, node).await?)
}

//! The sampled usage of containers and services.

use axum::extract::Path;
use shoal_manager::{ClusterUsage, State};
use shoal_types::{
    TaskState,
    object::{NodeState, Task, TaskSlot},
    wire::Period,
};

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
        query::Query,
    },
    wire,
};

fn period(query: &Query) -> ApiResult<Period> {
    match query.text("period") {
        "" | "hour" => Ok(Period::Hour),
        "day" => Ok(Period::Day),
        _ => Err(ApiError::bad_request(
            "invalid period: expected hour or day",
        )),
    }
}

pub(crate) async fn container_history(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::UsageHistory>> {
    let period = period(&query)?;
    let container = backend.engine.inspect(&id).await?.id();
    Ok(Json(backend.engine.history(&[container], period).into()))
}

pub(crate) async fn service_history(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::UsageHistory>> {
    let period = period(&query)?;
    let manager = backend.manager()?;
    let service = find::service(&manager.local_state(), &id)?.id;
    let collected = manager.service_history(service, period).await;
    Ok(Json(wire::UsageHistory {
        missing_nodes: collected.missing_nodes,
        ..collected.history.into()
    }))
}

pub(crate) async fn service_usage(
    backend: Backend,
    Path(id): Path<String>,
) -> ApiResult<Json<wire::ServiceUsage>> {
    let manager = backend.manager()?;
    let (state, usage) = (manager.local_state(), manager.usage());
    let service = find::service(&state, &id)?;
    let tasks = state.tasks_of(service.id);
    let mut tasks: Vec<_> = tasks
        .filter(|task| task.status.state == TaskState::Running)
        .collect();
    tasks.sort_by(|a, b| a.slot.cmp(&b.slot));
    let is_routed = !service.spec.extensions.routes.is_empty();
    let rates = is_routed.then(|| usage.requests(service.id));
    let tasks = tasks.into_iter();
    Ok(Json(wire::ServiceUsage {
        tasks: tasks
            .filter_map(|task| task_usage(&state, &usage, task))
            .collect(),
        requests_per_second: rates.map(|rates| wire::measured(rates.requests)),
        errors_per_second: rates.map(|rates| wire::measured(rates.errors)),
    }))
}

/// Returns `None` if the task's node is down.
#[expect(clippy::cast_precision_loss, reason = "CPU limits are small")]
fn task_usage(state: &State, usage: &ClusterUsage, task: &Task) -> Option<wire::ServiceTaskUsage> {
    let node = state.node(&task.node?)?;
    if node.status.state == NodeState::Down {
        return None;
    }
    let (measured, container) = (usage.task(task), task.status.container.as_ref());
    Some(wire::ServiceTaskUsage {
        id: task.id.to_string(),
        name: match &task.slot {
            TaskSlot::Slot(slot) => format!("{}.{slot}", task.service_name),
            TaskSlot::Node(node) => format!("{}.{node}", task.service_name),
        },
        container_id: container.map(|c| c.id.to_string()).unwrap_or_default(),
        node: node.description.hostname.clone(),
        usage: measured.map(|measured| measured.newest.into()),
        cpu_limit: task.spec.limits.nano_cpus as f64 / 1e9,
        memory_limit_bytes: task.spec.limits.memory_bytes,
        oom_kills: measured.map_or(0, |measured| measured.oom_kills),
    })
}

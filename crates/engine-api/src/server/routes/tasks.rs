//! Tasks.

use std::collections::BTreeSet;

use axum::{extract::Path, response::Response};
use shoal_manager::{State as Cluster, shown_desired};
use shoal_types::{
    TaskState,
    object::{NodeState, Task},
};

use crate::{
    convert,
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::ApiResult,
        filters::Filters,
        find, list,
        query::Query,
    },
    wire,
};

const FILTERS: &[&str] = &[
    "desired-state",
    "id",
    "label",
    "name",
    "node",
    "service",
    "runtime",
    "_up-to-date",
];

pub(crate) async fn list(backend: Backend, caller: Caller, query: Query) -> ApiResult<Response> {
    let manager = backend.manager()?;
    let mut filters = query.filters(FILTERS)?;
    // As in Docker, `accepted` is valid but matches no task.
    let known = [
        "ready", "running", "complete", "shutdown", "accepted", "remove",
    ];
    filters.one_of_if_strict("desired-state", &known)?;
    let never_desired = [
        "new",
        "pending",
        "assigned",
        "preparing",
        "starting",
        "failed",
        "rejected",
        "orphaned",
    ];
    filters.one_of_any_case("desired-state", &[&known[..], &never_desired].concat())?;
    filters.one_of_if_strict("runtime", &["container", "plugin"])?;
    let up_to_date = filters.flag("_up-to-date")?.unwrap_or(false);
    let state = manager.state().await?;
    let services = found(&filters, "service", |text| {
        find::service(&state, text).map(|s| s.id)
    })?;
    let nodes = found(&filters, "node", |text| {
        find::node(&state, text).map(|n| n.id)
    })?;
    let wanted = |task: &Task| {
        services
            .as_ref()
            .is_none_or(|ids| ids.contains(&task.service))
            && nodes
                .as_ref()
                .is_none_or(|ids| task.meant_node().is_some_and(|n| ids.contains(&n)))
            && caller.sees(&task.service_labels)
            && filters.prefix("id", task.id.as_str())
            && filters.exact(
                "desired-state",
                shown_desired(&state, task).as_state().as_str(),
            )
            && filters.labels("label", &redact::visible(&caller, &task.service_labels))
            && (filters.prefix("name", &task.service_name) || filters.prefix("name", &task.name()))
            && filters.exact("runtime", "container")
            && (!up_to_date || is_up_to_date(&state, task))
    };
    // Most clients ask for the tasks of one service, which have an index.
    let tasks: Vec<_> = match services.iter().flatten().collect::<Vec<_>>()[..] {
        [only] => state.tasks_of(*only).collect(),
        _ => state.tasks().collect(),
    };
    let tasks: Vec<_> = tasks
        .into_iter()
        .filter(|task| wanted(task))
        .cloned()
        .collect();
    let shown = tasks
        .into_iter()
        .map(move |task| redact::task(&caller, show(&state, &task)));
    Ok(list::respond(&backend, shown))
}

/// Resolves the values of the filter `key` to IDs. Returns `None` if the filter is absent.
fn found<Id: Ord>(
    filters: &Filters,
    key: &str,
    find: impl Fn(&str) -> ApiResult<Id>,
) -> ApiResult<Option<BTreeSet<Id>>> {
    let values = filters.get(key);
    if values.is_empty() {
        return Ok(None);
    }
    values
        .iter()
        .map(|text| find(text))
        .collect::<ApiResult<_>>()
        .map(Some)
}

/// Whether the task matches its service's current spec, or belongs to the newest run of a scheduled job.
fn is_up_to_date(state: &Cluster, task: &Task) -> bool {
    state.service(&task.service).is_some_and(|service| {
        if service.spec.extensions.schedule.is_some() {
            return task.extensions.run == service.extensions.runs.last;
        }
        !shoal_manager::is_outdated(state, service, task)
            && !shoal_manager::is_earlier_failure(state, service, task)
    })
}

fn show(state: &Cluster, task: &Task) -> wire::Task {
    let mode = state
        .service(&task.service)
        .map(|service| service.spec.mode);
    let mut shown = convert::task(task, mode, &|id| state.network(&id).map(|n| &**n));
    shown.desired_state = shown_desired(state, task).as_state().as_str().into();
    // A task on a lost node cannot report an error, so the node's loss is shown instead.
    let node = task.node.and_then(|node| state.node(&node));
    if let Some(node) = node.filter(|node| node.status.state == NodeState::Down)
        && shown.status.err.is_empty()
        && !task.status.state.is_terminal()
    {
        shown.status.err = format!("node {} was lost", node.description.hostname);
    }

    // Nor can a sick node explain why a task does not start or stop.
    let is_changing = task.status.state < TaskState::Running || !task.desired.wants_run();
    if is_changing
        && !task.status.state.is_terminal()
        && shown.status.err.is_empty()
        && let Some(node) = node
        && let Some(cause) = node.sickness()
    {
        shown.status.err = format!("node {} is sick: {cause}", node.description.hostname);
    }
    shown
}

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
) -> ApiResult<Json<wire::Task>> {
    let state = backend.manager()?.state().await?;
    let shown = show(&state, find::task(&state, &id)?);
    Ok(Json(redact::task(&caller, shown)))
}

//! Explains why a service's tasks fail or do not run, and suggests commands.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    Desired, TaskCause, TaskState, TaskStatus,
    object::{Service, Task, TaskSlot},
    project_files::HOST_PATHS_LABEL,
};

pub(super) use crate::routing::is_running;

/// Returns the newest task of each slot in which a task has ended by itself.
fn newest_in_ended_slots<'a>(
    state: &'a State,
    service: &Service,
) -> BTreeMap<&'a TaskSlot, &'a Task> {
    let mut newest: BTreeMap<&TaskSlot, &Task> = BTreeMap::new();
    for task in state.tasks_of(service.id) {
        if task.status.has_failed() || task.status.state == TaskState::Complete {
            newest.insert(&task.slot, task);
        }
    }
    if !newest.is_empty() {
        // After a rollback, the task that runs can be older than a failed one.
        let rank = |task: &Task| (task.desired.wants_run(), task.meta.created_at);
        for task in state.tasks_of(service.id) {
            if let Some(best) = newest.get_mut(&task.slot)
                && rank(task) > rank(best)
            {
                *best = task;
            }
        }
    }
    newest
}

/// Returns the failed tasks that the restart policy has not replaced.
pub fn abandoned_tasks<'a>(state: &'a State, service: &Service) -> Vec<&'a Task> {
    let is_abandoned = |task: &&Task| {
        task.status.has_failed()
            && task.desired == Desired::Shutdown
            && task.spec == service.spec.task
    };
    let newest = newest_in_ended_slots(state, service).into_values();
    newest.filter(is_abandoned).collect()
}

pub(super) fn newest_failure<'a>(
    state: &'a State,
    service: &Service,
    is_wanted: impl Fn(&Task) -> bool,
) -> Option<&'a Task> {
    let tasks = state.tasks_of(service.id).map(|task| &**task);
    let failed = tasks.filter(|task| task.status.has_failed() && is_wanted(task));
    failed.max_by_key(|task| task.meta.updated_at)
}

fn mebibytes(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// The remedy for a node that has run out of memory, where a higher limit would do harm.
pub(super) const SHOW_MEMORY_USE: &str = "shoal top";

/// Describes why a task failed.
pub(super) fn cause(task: &Task) -> String {
    match task.spec.limits.memory_bytes {
        _ if !task.status.is_out_of_memory() => {
            let error = &task.status.err;
            let error = error.strip_prefix(TaskStatus::EXITED).unwrap_or(error);
            error.replacen("dockerexec: ", "", 1)
        }
        0 => "out of memory (no limit is set, so its node ran out)".to_owned(),
        limit if task.status.is_node_out_of_memory() => format!(
            "its node ran out of memory (the task was below its limit of {} MiB)",
            mebibytes(limit)
        ),
        limit => format!("out of memory (limit {} MiB)", mebibytes(limit)),
    }
}

/// Returns the command that helps with a failed task of `service`.
pub(super) fn remedy(service: &Service, task: &Task) -> String {
    let name = &service.spec.name;
    match task.status.cause() {
        _ if task.status.is_node_out_of_memory() => SHOW_MEMORY_USE.to_owned(),
        Some(TaskCause::OutOfMemory) => more_memory(service),
        Some(TaskCause::Exited) => format!("shoal service logs --tail 50 {name}"),
        // Other errors, such as a missing executable, come from the node and are not in the logs.
        _ => list_tasks(service),
    }
}

pub(super) fn list_tasks(service: &Service) -> String {
    format!("shoal service ps --no-trunc {}", service.spec.name)
}

pub(super) fn more_memory(service: &Service) -> String {
    let name = &service.spec.name;
    match mebibytes(service.spec.task.limits.memory_bytes) {
        0 => format!("shoal stats {name}"),
        limit => format!("shoal service update --limit-memory {}m {name}", limit * 2),
    }
}

/// Describes why the tasks of `service` are not running.
pub(super) fn obstacle(state: &State, service: &Service) -> String {
    let waiting = || {
        let tasks = state.tasks_of(service.id);
        tasks.filter(|task| task.desired.wants_run() && task.status.state < TaskState::Running)
    };
    if let Some(task) = waiting().find(|task| !task.status.err.is_empty()) {
        return with_host_paths(service, task);
    }
    let mut tasks = state.tasks_of(service.id);
    let has_exited = tasks.any(|task| task.status.state == TaskState::Complete);
    let failure = newest_failure(state, service, |task| task.spec == service.spec.task);
    match (failure, waiting().map(|task| task.status.state).max()) {
        (Some(task), _) => cause(task),
        (None, Some(TaskState::Preparing)) => "the image or a volume is being prepared".to_owned(),
        (None, Some(TaskState::Starting)) => {
            "the health check or a routed port does not answer yet".to_owned()
        }
        (None, _) if has_exited => "its tasks exit with status 0".to_owned(),
        (None, Some(_)) => "its tasks have not started yet".to_owned(),
        (None, None) => "no node runs it".to_owned(),
    }
}

/// Returns the task's error, and the host paths that restrict its choice of nodes.
fn with_host_paths(service: &Service, task: &Task) -> String {
    let label = service
        .spec
        .labels
        .get(HOST_PATHS_LABEL)
        .filter(|_| task.node.is_none());
    let added: BTreeMap<String, Vec<String>> = label
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();

    let mut parts = vec![task.status.err.clone()];
    for (path, constraints) in added {
        if constraints
            .iter()
            .all(|text| task.spec.placement.constraints.contains(text))
        {
            parts.push(format!(
                "it needs the files in {path} ({})",
                constraints.join(", ")
            ));
        }
    }
    parts.join("; ")
}

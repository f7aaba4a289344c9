//! Searches the logs of a stack or service on all nodes.

use std::{collections::BTreeSet, str::FromStr};

use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use shoal_engine::{
    clock::{now, to_jiff},
    task_logs::Pattern,
};
use shoal_manager::{
    LogEvent, State,
    access::{Object, ObjectKind, Target},
};
use shoal_types::{
    object::{Task, TaskSlot},
    spec::stack_of,
    wire::LogSearch,
};

use crate::{
    server::{
        access::auth::{Caller, Permission},
        backend::Backend,
        error::{ApiError, ApiResult},
        query::Query,
        stream::response,
    },
    wire::{LogEntry, json},
};

const MAX_SERVICES: usize = 256;
const ENTRIES_PER_CHUNK: usize = 32;

pub(crate) async fn search(backend: Backend, caller: Caller, query: Query) -> ApiResult<Response> {
    let mut search = parse(&query)?;
    // The nodes return only the logs of this stack, whatever else the search names.
    search.stack = search.stack.or_else(|| caller.stack().map(str::to_owned));
    let (kind, name, stack) = (ObjectKind::Service, "", search.stack.as_deref());
    caller.authorize(
        Permission::Read,
        Target::Object(Object { kind, name, stack }),
    )?;

    let manager = backend.manager()?;
    let state = manager.state().await?;
    let mut found = manager.search_logs(search.clone()).await;
    if let Some(services) = found.services.take() {
        check_names(&search, &state, services)?;
    }

    if let Some(replica) = search.replica
        && !state.tasks().any(|task| is_replica(&search, task))
    {
        let mut kept = manager.search_logs(any_line(&search)).await;
        // A line, or a node that does not answer, would come first.
        if matches!(kept.events.recv().await, Some(LogEvent::CaughtUp)) {
            let message = format!(
                "replica {replica} does not exist, and has no logs: list the replicas with shoal project ps"
            );
            return Err(ApiError::new(StatusCode::NOT_FOUND, message));
        }
    }

    // Names are short only if the client has named the stack.
    search.stack.take_if(|_| query.text("stack").is_empty());
    let events = stream::poll_fn(move |context| found.events.poll_recv(context));
    // The stack's name may be given to a fork that the caller must not read.
    let may_read = move || caller.authorize(Permission::Read, Target::Own).is_ok();
    let chunks = events.ready_chunks(ENTRIES_PER_CHUNK);
    let chunks = chunks
        .take_while(move |_| std::future::ready(may_read()))
        .map(move |events| {
            let mut chunk = Vec::new();
            for event in events {
                chunk.extend_from_slice(&json::to_bytes(&entry(event, &search)));
            }
            Bytes::from(chunk)
        });
    Ok(response("application/x-ndjson", chunks))
}

fn parse(query: &Query) -> ApiResult<LogSearch> {
    let search = LogSearch {
        stack: optional(query, "stack", "a name")?,
        services: query.all("service").map(str::to_owned).collect(),
        service_id: optional(query, "service-id", "a service's full ID")?,
        task: optional(query, "task", "a task's full ID")?,
        replica: optional(query, "replica", "a number")?,
        removed_at: None,
        since: query.time("since")?,
        until: query.time("until")?,
        tail: optional(query, "tail", "a number")?,
        grep: query.text("grep").to_owned(),
        ignore_case: query.flag("ignore-case"),
        follow: query.flag("follow"),
        context: optional(query, "context", "a number")?.unwrap_or(0),
    };
    Pattern::check(&search.grep, search.ignore_case).map_err(ApiError::bad_request)?;

    let fault = if search.stack.is_none() && search.service_id.is_none() {
        "stack or service-id is required".to_owned()
    } else if search.services.len() > MAX_SERVICES {
        format!("at most {MAX_SERVICES} services can be named")
    } else if search.tail > Some(LogSearch::MAX_TAIL) {
        format!(
            "tail must be at most {}: omit it to read all lines",
            LogSearch::MAX_TAIL
        )
    } else if search.context > LogSearch::MAX_CONTEXT {
        format!("context must be at most {} lines", LogSearch::MAX_CONTEXT)
    } else if search.context > 0 && (search.follow || search.tail.is_some()) {
        "context cannot be combined with follow or tail: limit the lines with since".to_owned()
    } else if search.until.is_some() && search.follow {
        "until cannot be combined with follow".to_owned()
    } else if search.until.is_some() && search.since > search.until {
        "since is later than until: swap them".to_owned()
    } else {
        return Ok(search);
    };
    Err(ApiError::bad_request(fault))
}

fn optional<T: FromStr>(query: &Query, key: &str, expected: &str) -> ApiResult<Option<T>> {
    let text = query.text(key);
    let value = (!text.is_empty()).then(|| text.parse()).transpose();
    value.map_err(|_| {
        ApiError::bad_request(format!("invalid {key} {text:?}: it must be {expected}"))
    })
}

/// Fails if the stack or a named service neither exists nor is among those that have logs.
fn check_names(search: &LogSearch, state: &State, mut known: BTreeSet<String>) -> ApiResult<()> {
    let Some(stack) = search.stack.as_deref() else {
        return Ok(());
    };
    let specs = state.services_in_stack(stack).map(|service| &service.spec);
    let specs = specs.filter(|spec| !spec.is_one_off());
    known.extend(specs.map(|spec| spec.name.clone()));

    let is_unknown = |name: &&String| !known.iter().any(|service| search.selects(name, service));
    let message = if known.is_empty() {
        format!("project {stack} is not deployed, and has no logs")
    } else if let Some(name) = search.services.iter().find(is_unknown) {
        let names: Vec<&str> = known.iter().map(|name| search.short_name(name)).collect();
        format!(
            "project {stack} has no service {name:?}. Its services are: {}",
            names.join(", ")
        )
    } else {
        return Ok(());
    };
    Err(ApiError::new(StatusCode::NOT_FOUND, message))
}

/// Returns whether `task` belongs to the replica that the search names.
fn is_replica(search: &LogSearch, task: &Task) -> bool {
    let replica = match task.slot {
        TaskSlot::Slot(slot) => slot.0,
        TaskSlot::Node(_) => 0,
    };
    let is_named = |name: &String| search.selects(name, &task.service_name);

    search.replica == Some(replica)
        && (search.stack.is_none() || search.stack.as_deref() == stack_of(&task.service_labels))
        && (search.services.is_empty() || search.services.iter().any(is_named))
        && search.service_id.is_none_or(|id| id == task.service)
}

/// Returns a search for one line of the same logs, whatever its time and text.
fn any_line(search: &LogSearch) -> LogSearch {
    LogSearch {
        since: None,
        until: None,
        tail: Some(1),
        grep: String::new(),
        follow: false,
        ..search.clone()
    }
}

fn entry(event: LogEvent, search: &LogSearch) -> LogEntry {
    match event {
        LogEvent::Line(node, line) => LogEntry {
            time: format!("{:.9}", to_jiff(line.at)),
            service: search.short_name(&line.service).to_owned(),
            replica: line.replica,
            task: line.task.to_string(),
            node: node.description.hostname.clone(),
            node_id: node.id.to_string(),
            stderr: line.stderr,
            text: line.text,
            ..LogEntry::default()
        },
        LogEvent::Missing(error) => LogEntry {
            error,
            ..LogEntry::default()
        },
        LogEvent::CaughtUp => LogEntry {
            caught_up: true,
            time: format!("{:.9}", to_jiff(now())),
            ..LogEntry::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{
        ServiceId, TaskId,
        spec::{ContainerSpec, STACK_LABEL, TaskSpec},
    };

    use super::*;

    #[test]
    fn a_replica_exists_only_in_its_own_service() {
        let task = Task {
            service_name: "shop_web".to_owned(),
            service_labels: [(STACK_LABEL.to_owned(), "shop".to_owned())]
                .into_iter()
                .collect(),
            ..Task::new(
                TaskId::from_random([1; 17]),
                ServiceId::from_random([1; 17]),
                TaskSpec::new(ContainerSpec::new("busybox")),
            )
        };

        for (stack, service, replica, exists) in [
            ("shop", Some("web"), 1, true),
            ("shop", None, 1, true),
            ("shop", Some("web"), 2, false),
            ("shop", Some("db"), 1, false),
            ("blog", None, 1, false),
        ] {
            let search = LogSearch {
                stack: Some(stack.to_owned()),
                services: service.into_iter().map(str::to_owned).collect(),
                replica: Some(replica),
                ..LogSearch::default()
            };
            assert_eq!(is_replica(&search, &task), exists, "{search:?}");
        }
    }
}

//! The logs of containers, tasks and services.
//!
//! The response head is sent at once, so later errors are sent as system frames in the stream. Records are read only as fast as
//! the client receives them.

mod details;
mod lines;
mod merge;
mod relay;
mod resume;

use std::{
    collections::BTreeSet,
    sync::Arc,
    task::{Poll, ready},
};

use axum::{Extension, extract::Path, response::Response};
use bytes::{Bytes, BytesMut};
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, SelectAll},
};
use http::StatusCode;
use shoal_engine::{Snapshot, clock::now, standalone::Status};
use shoal_manager::State;
use shoal_types::{
    object::{Service, Task},
    spec::{LogDriver, TaskSpec},
    wire::LogOptions,
};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

use self::{
    lines::{Format, Line, Lines, encode, lines},
    merge::{Merge, Source, follow, in_order, with_output},
};
use super::{
    access::auth::Caller,
    backend::Backend,
    error::{ApiError, ApiResult},
    find,
    forward::leader_proxy::LeaderRequest,
    hijack::media_type,
    query::Query,
    stream::response,
};
use crate::swarm::Result;

pub(crate) async fn container(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let (mut request, format) = options(&query)?;
    let container = backend.engine.inspect(&id).await?;
    // A container that was never started has nothing to follow.
    request.follow &= container.status() != Status::Created;
    readable(container.log.keeps_output())?;
    let format = Format {
        tty: container.spec().tty,
        ..format
    };
    let records = backend.engine.logs(container.id(), request);
    let records = records.err_into().boxed();
    Ok(answer(
        lines(records, details::of_container(&container)),
        format,
        request.follow,
    ))
}

/// Returns a container's output so far, in the format for an attached client.
pub(super) fn past(
    backend: &Backend,
    container: &Snapshot,
    stdout: bool,
    stderr: bool,
) -> impl Stream<Item = Bytes> + Send + Unpin + use<> {
    let request = LogOptions {
        stdout,
        stderr,
        follow: false,
        since: None,
        until: None,
        tail: None,
    };
    let format = Format {
        timestamps: false,
        details: false,
        tty: container.spec().tty,
    };
    let records = backend.engine.logs(container.id(), request);
    let records = records.err_into().boxed();
    lines(records, "".into()).map(move |line| encode(line, format))
}

/// Returns `false` if the client has disconnected.
pub(super) async fn write_all(
    mut pieces: impl Stream<Item = Bytes> + Unpin,
    client: &mut (impl AsyncWrite + Unpin),
) -> bool {
    while let Some(piece) = pieces.next().await {
        if client.write_all(&piece).await.is_err() {
            return false;
        }
    }
    true
}

/// Returns this manager's state if it can follow the logs itself, so that the stream outlives the leader.
fn state_for_following(backend: &Backend, query: &Query) -> Option<Arc<State>> {
    let state = backend.membership.control()?.local_state();
    query.flag("follow").then_some(state)
}

fn source(backend: &Backend, is_relayed: bool) -> Source {
    Source {
        membership: backend.membership.clone(),
        is_relayed,
    }
}

/// Serves a task's logs on the node that receives the request.
pub(crate) async fn follow_task(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
    Extension(mut leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    if let Some(state) = state_for_following(&backend, &query)
        && let Ok(task) = find::task(&state, &id)
        && caller.sees(&task.service_labels)
    {
        return task_logs(source(&backend, true), task, &query).await;
    }
    leader.require_leader();
    leader.send().await
}

/// Serves a service's logs on the node that receives the request.
pub(crate) async fn follow_service(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
    Extension(mut leader): Extension<LeaderRequest>,
) -> ApiResult<Response> {
    if let Some(manager) = backend.membership.control()
        && let states = manager.watch()
        && let Some(state) = state_for_following(&backend, &query)
        && let Ok(service) = find::service(&state, &id)
        && caller.sees(&service.spec.labels)
    {
        let source = source(&backend, true);
        return service_logs(source, states, &state, service, &query).await;
    }
    leader.require_leader();
    leader.send().await
}

pub(crate) async fn task(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let (request, _) = options(&query)?;
    let state = backend.manager()?.state().await?;
    let task = find::task(&state, &id)?;
    if query.flag("records") {
        let records = backend.membership.task_logs(task.id, request).await?;
        return Ok(relay::respond(records));
    }
    task_logs(source(&backend, false), task, &query).await
}

async fn task_logs(source: Source, task: &Task, query: &Query) -> ApiResult<Response> {
    let (request, format) = options(query)?;
    readable(keeps_output(&task.spec))?;
    let format = Format {
        tty: task.spec.container.tty,
        ..format
    };
    let lines: Lines = match task.node {
        Some(node) => {
            let began = now();
            let mut records = source.open(task.id, request).await?;
            if request.follow {
                records = source.resumed(task.id, records, request, Some(began));
            }
            Box::pin(lines(records, details::of_task(task, node)))
        }
        None => Box::pin(stream::empty()),
    };
    Ok(answer(lines, format, request.follow))
}

pub(crate) async fn service(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    options(&query)?;
    let manager = backend.manager()?;
    // Subscribes before listing, so that no task is missed.
    let states = manager.watch();
    let state = manager.state().await?;
    let service = find::service(&state, &id)?;
    let source = source(&backend, false);
    service_logs(source, states, &state, service, &query).await
}

/// `states` must have been subscribed to before `state` was read.
async fn service_logs(
    source: Source,
    states: watch::Receiver<Arc<State>>,
    state: &State,
    service: &Service,
    query: &Query,
) -> ApiResult<Response> {
    let (request, format) = options(query)?;
    // Tasks from before logging was disabled still have readable logs.
    let mut tasks = state.tasks_of(service.id);
    readable(keeps_output(&service.spec.task) || tasks.any(|task| keeps_output(&task.spec)))?;
    let format = Format {
        tty: service.spec.task.container.tty,
        ..format
    };
    let mut merge = Merge {
        source,
        request,
        service: service.id,
        open: SelectAll::new(),
        seen: BTreeSet::new(),
    };
    let mut opened = Vec::new();
    for task in with_output(state, service.id) {
        if let Some(lines) = merge.open(task).await {
            opened.push(lines);
        }
    }
    if !request.follow {
        return Ok(answer(in_order(opened), format, false));
    }
    merge.open.extend(opened);
    Ok(answer(follow(merge, states), format, true))
}

fn keeps_output(task: &TaskSpec) -> bool {
    task.log_driver.as_ref().is_none_or(LogDriver::keeps_output)
}

fn readable(keeps_output: bool) -> ApiResult<()> {
    if keeps_output {
        return Ok(());
    }
    // Docker's message.
    Err(ApiError::new(
        StatusCode::NOT_IMPLEMENTED,
        "configured logging driver does not support reading",
    ))
}

fn options(query: &Query) -> ApiResult<(LogOptions, Format)> {
    let (stdout, stderr) = (query.flag("stdout"), query.flag("stderr"));
    if !stdout && !stderr {
        return Err(ApiError::bad_request(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    // As in Docker, a negative number or a word means all lines.
    let tail = query.text("tail").parse().ok();
    let request = LogOptions {
        stdout,
        stderr,
        follow: query.flag("follow"),
        since: query.time("since")?,
        until: query.time("until")?,
        tail,
    };
    let format = Format {
        timestamps: query.flag("timestamps"),
        details: query.flag("details"),
        tty: false,
    };
    Ok((request, format))
}

fn answer(
    lines: impl Stream<Item = Result<Line>> + Send + 'static,
    format: Format,
    follows: bool,
) -> Response {
    // Some clients of a followed log expect a chunk for each line, as Docker sends them.
    let chunk_size = if follows { 0 } else { 32 << 10 };
    let mut lines = Box::pin(lines.map(move |line| encode(line, format)).fuse());
    let pieces = stream::poll_fn(move |context| {
        let Some(first) = ready!(lines.poll_next_unpin(context)) else {
            return Poll::Ready(None);
        };
        let mut chunk = BytesMut::from(first);
        while chunk.len() < chunk_size
            && let Poll::Ready(Some(line)) = lines.poll_next_unpin(context)
        {
            chunk.extend_from_slice(&line);
        }
        Poll::Ready(Some(chunk.freeze()))
    });
    response(media_type(!format.tty), pieces)
}

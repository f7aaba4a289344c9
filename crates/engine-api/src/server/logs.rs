//! The logs of containers, tasks and services.
//!
//! The response head is sent at once, so later errors are sent as system frames in the stream. A record is read only after the
//! previous one has been sent.

mod details;
mod merge;
mod resume;

use std::{collections::BTreeSet, pin::Pin, sync::Arc};

use axum::{
    extract::{Path, State},
    response::Response,
};
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, SelectAll},
};
use http::StatusCode;
use shoal_engine::{LogRecord, Snapshot, runtime::Stream as OutputStream, standalone::Status};
use shoal_manager::State as Cluster;
use shoal_types::{
    ServiceId, Timestamp,
    object::Task,
    spec::{LogDriver, TaskSpec},
    wire::LogOptions,
};
use tokio::io::{AsyncWrite, AsyncWriteExt};

use self::merge::{Merge, follow, in_order};
use super::{
    Backend,
    error::{ApiError, ApiResult},
    find,
    query::Query,
    routes::now,
    stream::response,
};
use crate::{
    swarm::{LogRecords, Result, SwarmError},
    wire::{LogFrame, LogStream},
};

/// Longer lines are stored in pieces of this size.
const PIECE: usize = 16 * 1024;
/// The pieces of a line are joined up to this length.
const LONGEST_LINE: usize = 1024 * 1024;

/// The output format of records.
#[derive(Debug, Clone, Copy)]
struct Format {
    timestamps: bool,
    details: bool,
    /// With a terminal there is one stream and no frames.
    tty: bool,
}

/// A record, with the attributes that `details` shows.
struct Line {
    record: LogRecord,
    origin: Arc<str>,
    /// The record continues a line that was split at [`LONGEST_LINE`].
    is_rest: bool,
}

type Lines = Pin<Box<dyn Stream<Item = Result<Line>> + Send>>;

pub(crate) async fn container(
    State(backend): State<Backend>,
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
    let records = backend
        .engine
        .logs(container.id(), request)
        .err_into()
        .boxed();
    Ok(answer(
        lines(records, details::of_container(&container)),
        format,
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
    let records = backend
        .engine
        .logs(container.id(), request)
        .err_into()
        .boxed();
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

pub(crate) async fn task(
    State(backend): State<Backend>,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let (request, format) = options(&query)?;
    let manager = backend.manager()?;
    let state = manager.control.state().await?;
    let task = find::task(&state, &id)?;
    readable(keeps_output(&task.spec))?;
    let format = Format {
        tty: task.spec.container.tty,
        ..format
    };
    let lines: Lines = match task.node {
        Some(node) => {
            let records = backend.membership.task_logs(task.id, request).await?;
            Box::pin(lines(records, details::of_task(task, node)))
        }
        None => Box::pin(stream::empty()),
    };
    Ok(answer(lines, format))
}

pub(crate) async fn service(
    State(backend): State<Backend>,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let (request, format) = options(&query)?;
    let manager = backend.manager()?;
    // Subscribes before listing, so that no task is missed.
    let changes = manager.control.changes();
    let state = manager.control.state().await?;
    let service = find::service(&state, &id)?;
    // Tasks from before logging was disabled still have readable logs.
    let mut tasks = state.tasks_of(service.id);
    readable(keeps_output(&service.spec.task) || tasks.any(|task| keeps_output(&task.spec)))?;
    let format = Format {
        tty: service.spec.task.container.tty,
        ..format
    };
    let mut merge = Merge {
        membership: backend.membership.clone(),
        request,
        service: service.id,
        open: SelectAll::new(),
        seen: BTreeSet::new(),
    };
    let mut opened = Vec::new();
    for task in with_output(&state, service.id) {
        if let Some(lines) = merge.open(task).await {
            opened.push(lines);
        }
    }
    if !request.follow {
        return Ok(answer(in_order(opened), format));
    }
    merge.open.extend(opened);
    Ok(answer(follow(merge, manager.control, changes), format))
}

/// Returns the tasks of a service, except those on nodes that were removed.
fn with_output(state: &Cluster, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
    let tasks = state.tasks_of(service);
    tasks.filter(|task| task.node.is_some_and(|node| state.node(&node).is_some()))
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

fn lines(records: LogRecords, origin: Arc<str>) -> impl Stream<Item = Result<Line>> + Send + Unpin {
    let mut cut = Vec::new();
    whole(records).map(move |record| {
        let record = record?;
        let is_rest = cut.contains(&record.stream);
        cut.retain(|stream| *stream != record.stream);
        cut.extend(is_cut(&record).then_some(record.stream));
        Ok(Line {
            record,
            origin: origin.clone(),
            is_rest,
        })
    })
}

fn is_cut(record: &LogRecord) -> bool {
    record.bytes.len() >= LONGEST_LINE && !record.bytes.ends_with(b"\n")
}

/// Joins lines that were stored in pieces, so that each has one timestamp and one origin.
fn whole(records: LogRecords) -> impl Stream<Item = Result<LogRecord>> + Send + Unpin {
    let begun: Vec<LogRecord> = Vec::new();
    let next = |(mut records, mut begun): (stream::Fuse<_>, Vec<LogRecord>)| async move {
        loop {
            let record: LogRecord = match records.next().await {
                Some(Ok(record)) => record,
                Some(Err(error)) => return Some((Err(error), (records, begun))),
                // The stream ended within a line.
                None => return begun.pop().map(|last| (Ok(last), (records, begun))),
            };
            let goes_on = record.bytes.len() >= PIECE && !record.bytes.ends_with(b"\n");
            let before = begun.iter().position(|line| line.stream == record.stream);
            let line = match before.map(|at| begun.swap_remove(at)) {
                Some(line) => LogRecord {
                    bytes: [&line.bytes[..], &record.bytes].concat().into(),
                    ..line
                },
                None => record,
            };
            if !goes_on || line.bytes.len() >= LONGEST_LINE {
                return Some((Ok(line), (records, begun)));
            }
            begun.push(line);
        }
    };
    Box::pin(stream::unfold((records.fuse(), begun), next))
}

fn answer(lines: impl Stream<Item = Result<Line>> + Send + 'static, format: Format) -> Response {
    let media_type = if format.tty {
        "application/vnd.docker.raw-stream"
    } else {
        "application/vnd.docker.multiplexed-stream"
    };
    response(media_type, lines.map(move |line| encode(line, format)))
}

fn encode(line: Result<Line>, format: Format) -> Bytes {
    let (stream, payload) = match line {
        Ok(Line {
            record,
            origin,
            is_rest,
        }) => {
            let stream = match record.stream {
                OutputStream::Stdout => LogStream::Stdout,
                OutputStream::Stderr => LogStream::Stderr,
            };
            let mut payload = String::new();
            // Clients parse the origin from every frame of a task, so each piece of a long line becomes a line. For containers
            // the pieces are joined.
            let stands_alone = format.details && !origin.is_empty();
            let begins = stands_alone || !is_rest;
            let end: &[u8] = if stands_alone && is_cut(&record) {
                b"\n"
            } else {
                b""
            };
            if format.timestamps && begins {
                payload.push_str(&fixed_time(record.at));
                payload.push(' ');
            }
            if format.details && begins {
                payload.push_str(&origin);
                payload.push(' ');
            }
            if payload.is_empty() {
                (stream, record.bytes)
            } else {
                (
                    stream,
                    Bytes::from([payload.as_bytes(), &record.bytes, end].concat()),
                )
            }
        }
        Err(error) => (LogStream::System, grabbing_failed(&error)),
    };
    if format.tty {
        payload
    } else {
        LogFrame { stream, payload }.encode()
    }
}

/// RFC 3339 with exactly nine digits, so that columns line up.
fn fixed_time(at: Timestamp) -> String {
    format!("{:.9}", shoal_engine::clock::to_jiff(at))
}

fn grabbing_failed(error: &SwarmError) -> Bytes {
    let text = shoal_types::text::error_chain(error);
    Bytes::from(format!("Error grabbing logs: {text}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(at: i64, text: &str) -> LogRecord {
        LogRecord {
            at: Timestamp(at),
            stream: OutputStream::Stdout,
            bytes: Bytes::copy_from_slice(text.as_bytes()),
        }
    }

    fn of(name: &str, records: Vec<Result<LogRecord>>) -> Lines {
        Box::pin(lines(Box::pin(stream::iter(records)), name.into()))
    }

    #[tokio::test]
    async fn pieces_of_a_long_line_are_one_line_whatever_comes_between() {
        let piece = "x".repeat(PIECE);
        let error = LogRecord {
            stream: OutputStream::Stderr,
            ..record(2, "e\n")
        };
        let records = vec![
            Ok(record(1, &piece)),
            Ok(error),
            Ok(record(3, &piece)),
            Ok(record(4, "end\n")),
            Ok(record(5, "?")),
        ];
        let lines: Vec<(i64, usize)> = of("a", records)
            .map(|line| line.map(|line| (line.record.at.0, line.record.bytes.len())))
            .map(|line| line.unwrap_or((0, 0)))
            .collect()
            .await;
        assert_eq!(lines, [(2, 2), (1, 2 * PIECE + 4), (5, 1)]);
    }

    #[tokio::test]
    async fn no_time_stamp_lands_inside_a_line_however_long() {
        let stamp = "1970-01-01T00:00:00.000000001Z";
        for (details, expected) in [
            (false, format!("{stamp} end\n{stamp} next\n")),
            (true, format!("{stamp} a \n{stamp} a end\n{stamp} a next\n")),
        ] {
            let texts = ["#".repeat(LONGEST_LINE), "end\n".into(), "next\n".into()];
            let records = texts.iter().map(|text| Ok(record(1, text))).collect();
            let format = Format {
                timestamps: true,
                details,
                tty: true,
            };
            let frames: Vec<Bytes> = of("a", records)
                .map(|line| encode(line, format))
                .collect()
                .await;
            let text = String::from_utf8(frames.concat()).unwrap();
            assert_eq!(text.replace('#', ""), expected);
        }
    }

    #[tokio::test]
    async fn lines_of_several_tasks_come_in_order_of_time_and_errors_last() {
        let broken = SwarmError::Unavailable("node is down".into());
        let a = of(
            "a",
            vec![Ok(record(1, "1")), Err(broken), Ok(record(4, "4"))],
        );
        let b = of("b", vec![Ok(record(2, "2")), Ok(record(3, "3"))]);
        let merged: Vec<String> = in_order(vec![a, b])
            .map(|line| match line {
                Ok(line) => String::from_utf8(line.record.bytes.to_vec()).unwrap(),
                Err(error) => error.to_string(),
            })
            .collect()
            .await;
        assert_eq!(merged, ["1", "2", "3", "4", "node is down"]);
    }

    #[test]
    fn time_and_origin_come_before_the_line() {
        let line = Line {
            record: record(1_500_000_000, "hi\n"),
            origin: "k=v".into(),
            is_rest: false,
        };
        let format = Format {
            timestamps: true,
            details: true,
            tty: true,
        };
        assert_eq!(
            encode(Ok(line), format),
            "1970-01-01T00:00:01.500000000Z k=v hi\n"
        );
    }
}

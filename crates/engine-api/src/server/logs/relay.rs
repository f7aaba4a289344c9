//! Reads a task's log records on any manager.
//!
//! Only the leader can reach the agents. Another manager asks it for the records with `GET /tasks/{id}/logs?records=1`. Unlike
//! Docker's format, this one keeps each record's time and bounds, so a reader can resume exactly.

use std::{error::Error, io, sync::Arc, time::Duration};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future, stream};
use http::StatusCode;
use shoal_engine::{LogRecord, clock::to_jiff, runtime::Stream as OutputStream};
use shoal_types::{TaskId, Timestamp, text::error_chain, wire::LogOptions};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::StreamReader;

use crate::{
    server::{forward::proxy, stream::response},
    swarm::{BoxDuplex, Forward, LogRecords, Membership, Result, SwarmError, SwarmState},
    wire::{ErrorBody, json},
};

// A frame has a tag (1 byte), a time (8), a length (4) and that many bytes.
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const FAILED: u8 = 3;
const END: u8 = 4;
const MAX_FRAME: u32 = 16 << 20;
const MAX_ERROR: usize = 64 << 10;
/// Longer than the leader waits for an agent.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Opens the records of `task`. The stream ends with an error when the leader changes.
pub(super) async fn open(
    membership: Arc<dyn Membership>,
    task: TaskId,
    options: LogOptions,
) -> Result<LogRecords> {
    let leader = match membership.forward().await? {
        Forward::Here => return membership.task_logs(task, options).await,
        Forward::Nobody(reason) => return Err(SwarmError::Unavailable(reason)),
        Forward::To(leader) => leader,
    };
    // A leader that is cut off does not close its connections.
    let mut changed = Box::pin(leader_changed(membership));
    let body = tokio::select! {
        body = request(leader, task, options) => body?,
        () = &mut changed => return Err(unavailable("the leader has changed")),
        () = tokio::time::sleep(RESPONSE_TIMEOUT) => return Err(unavailable("timed out")),
    };
    let chunks = body.into_data_stream().map_err(io::Error::other);
    Ok(decode(StreamReader::new(
        chunks.take_until(changed).boxed(),
    )))
}

/// Completes when another node becomes the leader, or none is.
fn leader_changed(membership: Arc<dyn Membership>) -> impl Future<Output = ()> + Send {
    let changes = membership.control().map(|control| control.leadership());
    let leader = move || match membership.swarm() {
        SwarmState::Active(swarm) => swarm.leader,
        _ => None,
    };
    let first = leader();
    async move {
        if let Some(mut changes) = changes {
            while leader() == first && changes.changed().await.is_ok() {}
        }
    }
}

async fn request(leader: BoxDuplex, task: TaskId, options: LogOptions) -> Result<Body> {
    let time = |at: Option<Timestamp>| at.map(|at| to_jiff(at).to_string()).unwrap_or_default();
    let uri = format!(
        "/tasks/{task}/logs?records=1&stdout={}&stderr={}&follow={}&since={}&until={}&tail={}",
        options.stdout,
        options.stderr,
        options.follow,
        time(options.since),
        time(options.until),
        options.tail.map(|n| n.to_string()).unwrap_or_default(),
    );
    let request = Request::get(uri).body(Body::empty());
    let request = request.map_err(|error| failed(&error))?;
    let response = proxy::send(leader, request, None).await;
    let response = response.map_err(|error| failed(&error))?;
    let status = response.status();
    if status == StatusCode::OK {
        return Ok(response.into_body());
    }
    let body = axum::body::to_bytes(response.into_body(), MAX_ERROR).await;
    let body = body.map_err(|error| failed(&error))?;
    let error = json::from_slice::<ErrorBody>(&body).map_err(|error| failed(&error))?;
    Err(match status {
        StatusCode::NOT_FOUND => SwarmError::Missing(error.message),
        _ => SwarmError::Unavailable(error.message),
    })
}

fn unavailable(cause: &str) -> SwarmError {
    SwarmError::Unavailable(format!("failed to read logs from the leader: {cause}"))
}

fn failed(error: &dyn Error) -> SwarmError {
    unavailable(&error_chain(error))
}

/// Returns the leader's response.
pub(super) fn respond(records: LogRecords) -> Response {
    let frames = records.map(|record| match record {
        Ok(record) => match record.stream {
            OutputStream::Stdout => frame(STDOUT, record.at, &record.bytes),
            OutputStream::Stderr => frame(STDERR, record.at, &record.bytes),
        },
        Err(error) => frame(FAILED, Timestamp::EPOCH, error_chain(&error).as_bytes()),
    });
    let end = stream::once(future::ready(frame(END, Timestamp::EPOCH, &[])));
    response("application/octet-stream", frames.chain(end))
}

fn frame(tag: u8, at: Timestamp, bytes: &[u8]) -> Bytes {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let parts: [&[u8]; 4] = [&[tag], &at.0.to_be_bytes(), &length.to_be_bytes(), bytes];
    parts.concat().into()
}

/// A response without an end frame was interrupted, and yields an error.
fn decode(reader: impl AsyncRead + Send + Unpin + 'static) -> LogRecords {
    let records = stream::try_unfold(reader, |mut reader| async move {
        let read = read_frame(&mut reader).await;
        let (tag, at, bytes) = read.map_err(|error| failed(&error))?;
        let stream = match tag {
            STDOUT => OutputStream::Stdout,
            STDERR => OutputStream::Stderr,
            END => return Ok(None),
            _ => {
                let reason = String::from_utf8_lossy(&bytes).into_owned();
                return Err(SwarmError::Unavailable(reason));
            }
        };
        Ok(Some((LogRecord { at, stream, bytes }, reader)))
    });
    records.boxed()
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, Timestamp, Bytes)> {
    let (tag, at) = (reader.read_u8().await?, reader.read_i64().await?);
    let length = reader.read_u32().await?;
    if length > MAX_FRAME {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut bytes = vec![0; length as usize];
    reader.read_exact(&mut bytes).await?;
    Ok((tag, Timestamp(at), bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_truncated_log_stream_causes_an_error() {
        let records = [OutputStream::Stdout, OutputStream::Stderr].map(|stream| LogRecord {
            at: Timestamp(7),
            stream,
            bytes: Bytes::from_static(b"\xffa"),
        });
        let body = respond(stream::iter(records.clone().map(Ok)).boxed()).into_body();
        let sent = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        for length in 0..=sent.len() {
            let reader = io::Cursor::new(sent.slice(..length));
            let received: Result<Vec<_>> = decode(reader).try_collect().await;
            let expected = (length == sent.len()).then(|| records.to_vec());
            assert_eq!(received.ok(), expected, "{length} bytes");
        }
    }
}

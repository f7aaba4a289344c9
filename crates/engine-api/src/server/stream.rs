//! Streaming responses. hyper drops a response when its client disconnects, which cancels the work behind it.

use std::{convert::Infallible, iter};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{
    FutureExt, Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::header;
use serde::Serialize;
use shoal_api_types::convert::signed;
use shoal_engine::image;
use tokio::{io::AsyncRead, task::coop::unconstrained};
use tokio_util::io::ReaderStream;

use super::{
    error::{ApiError, ApiResult},
    hijack::PIECE,
    progress::ProgressReceiver,
};
use crate::wire::{Progress, ProgressDetail, json};

/// Returns a streaming response with the given media type.
pub(crate) fn response(
    media_type: &'static str,
    pieces: impl Stream<Item = Bytes> + Send + 'static,
) -> Response {
    let body = Body::from_stream(pieces.map(Ok::<_, Infallible>));
    ([(header::CONTENT_TYPE, media_type)], body).into_response()
}

/// Streams `lines` while `work` runs, then the lines that it returns. As in Docker, an error before the first line is returned
/// for an HTTP error, and `failure` turns a later error into the last line.
pub(crate) async fn while_running<T, E>(
    lines: BoxStream<'static, T>,
    work: BoxFuture<'static, Result<Vec<T>, E>>,
    failure: fn(E) -> T,
) -> Result<Response, E>
where
    T: Serialize + Send + 'static,
    E: Send + 'static,
{
    let batches = stream::unfold(Some((lines.fuse(), work)), |running| async move {
        let (mut lines, mut work) = running?;
        // Cancel-safe: a line is taken only when returned, and the work may be polled again.
        let result = tokio::select! {
            biased;
            Some(line) = lines.next() => return Some((vec![Ok(line)], Some((lines, work)))),
            result = &mut work => result,
        };
        // Takes only the queued lines, because a sender may outlive the work. Tokio's task budget must not end this early.
        let queued = iter::from_fn(|| unconstrained(lines.next()).now_or_never()?);
        let mut last: Vec<Result<T, E>> = queued.map(Ok).collect();
        match result {
            Ok(results) => last.extend(results.into_iter().map(Ok)),
            Err(error) => last.push(Err(error)),
        }
        Some((last, None))
    });
    let mut lines = batches.flat_map(stream::iter).boxed().fuse();
    let first = lines.next().await.transpose()?;
    let rest = lines.map(move |line| line.unwrap_or_else(failure));
    let all = stream::iter(first).chain(rest);
    Ok(response("application/json", all.map(|line| encode(&line))))
}

/// Streams the progress of an image operation, then its result.
pub(crate) async fn with_progress(
    lines: ProgressReceiver,
    work: impl Future<Output = ApiResult<Vec<Progress>>> + Send + 'static,
) -> ApiResult<Response> {
    let lines = stream::unfold(lines, |mut lines| async move {
        Some((progress(lines.next().await?), lines))
    });
    let failure = |error: ApiError| Progress::failure(error.message);
    while_running(lines.boxed(), work.boxed(), failure).await
}

fn progress(line: image::Progress) -> Progress {
    let bytes = |n: Option<u64>| n.map_or(0, signed);
    // Docker's client redraws a line with details in place, so only layer lines may have them.
    let is_of_layer = line.id.is_some() && !line.status.starts_with("Pulling from ");
    Progress {
        status: line.status,
        id: line.id.unwrap_or_default(),
        progress_detail: is_of_layer.then(|| ProgressDetail {
            current: bytes(line.current),
            total: bytes(line.total),
        }),
        ..Progress::default()
    }
}

/// Docker ends each object of a progress stream with CR LF.
pub(crate) fn encode(line: &impl Serialize) -> Bytes {
    let text = json::to_bytes(line);
    [text.trim_ascii_end(), b"\r\n"].concat().into()
}

/// Streams one JSON document per line.
pub(crate) fn json_lines(items: impl Stream<Item: Serialize> + Send + 'static) -> Response {
    response("application/json", items.map(|item| json::to_bytes(&item)))
}

/// Returns a response that streams the bytes of `reader`.
pub(crate) fn from_reader(
    media_type: &'static str,
    reader: impl AsyncRead + Send + 'static,
) -> Response {
    let body = Body::from_stream(ReaderStream::with_capacity(reader, PIECE));
    ([(header::CONTENT_TYPE, media_type)], body).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_is_sent_in_the_response_body_once_streaming_has_begun() {
        let run = |count: usize| {
            let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
            let work = async move {
                (0..count).for_each(|_| sender.send(1).unwrap());
                Err(7)
            };
            let lines = stream::poll_fn(move |context| receiver.poll_recv(context));
            while_running(lines.boxed(), work.boxed(), |error: u8| error)
        };
        assert_eq!(run(0).await.err(), Some(7));
        let body = run(1000).await.unwrap().into_body();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        assert_eq!(body, "1\r\n".repeat(1000) + "7\r\n");
    }

    #[test]
    fn only_messages_about_layers_include_progress_details() {
        for (id, status, has_details) in [
            (Some("1"), "Pulling from a/b", false),
            (Some("c2aea95b91ae"), "Pull complete", true),
            (None, "Digest: sha256:86b3", false),
        ] {
            let line = image::Progress {
                status: status.to_owned(),
                id: id.map(str::to_owned),
                current: None,
                total: None,
                is_delay: false,
            };
            let sent = String::from_utf8(encode(&progress(line)).into()).unwrap();
            assert_eq!(sent.contains("progressDetail"), has_details, "{sent}");
        }
    }
}

//! Streaming responses. hyper drops a response when its client disconnects, which cancels the work behind it.

use axum::{body::Body, response::Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, Stream, future::BoxFuture, stream};
use http::{HeaderValue, header};
use std::convert::Infallible;

use shoal_engine::image;

use super::{error::ApiResult, progress::ProgressReceiver};
use crate::wire::{Progress, ProgressDetail, json};

/// Returns a streaming response with the given media type.
pub(crate) fn response<S>(media_type: &'static str, pieces: S) -> Response
where
    S: Stream<Item = Bytes> + Send + 'static,
{
    let pieces = futures_util::StreamExt::map(pieces, Ok::<_, Infallible>);
    let mut response = Response::new(Body::from_stream(pieces));
    let media_type = HeaderValue::from_static(media_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, media_type);
    response
}

/// A running operation and its progress messages.
struct Work {
    /// `None` once the operation has finished. Its result is sent last.
    future: Option<BoxFuture<'static, ApiResult<Vec<Progress>>>>,
    lines: ProgressReceiver,
    last: Vec<Progress>,
}

impl Work {
    /// Returns the next message. An error is returned once, as the last item.
    async fn next(&mut self) -> Option<ApiResult<Bytes>> {
        loop {
            let Some(future) = &mut self.future else {
                // Does not wait for the channel to close, because a sink may still be held.
                if let Some(Some(line)) = self.lines.next().now_or_never() {
                    return Some(Ok(encode(&progress(line))));
                }
                return (!self.last.is_empty()).then(|| Ok(encode(&self.last.remove(0))));
            };
            // Cancel-safe: a line is taken only when returned, and a future may be polled again.
            let done = tokio::select! {
                biased;
                Some(line) = self.lines.next() => return Some(Ok(encode(&progress(line)))),
                done = future => done,
            };
            self.future = None;
            match done {
                Ok(last) => self.last = last,
                Err(error) => {
                    while let Some(Some(line)) = self.lines.next().now_or_never() {
                        self.last.push(progress(line));
                    }
                    if self.last.is_empty() {
                        return Some(Err(error));
                    }
                    self.last.push(Progress::failure(error.message));
                }
            }
        }
    }
}

/// Streams the progress of `work`, then its result. As in Docker, an error before the first line is an HTTP error, and a later
/// one is the last line of the stream.
pub(crate) async fn with_progress<F>(lines: ProgressReceiver, work: F) -> ApiResult<Response>
where
    F: Future<Output = ApiResult<Vec<Progress>>> + Send + 'static,
{
    let mut work = Work {
        future: Some(work.boxed()),
        lines,
        last: Vec::new(),
    };
    let first = work.next().await.transpose()?;
    let rest = stream::unfold(work, |mut work| async move {
        let piece = match work.next().await? {
            Ok(piece) => piece,
            Err(error) => encode(&Progress::failure(error.message)),
        };
        Some((piece, work))
    });
    let first = stream::iter(first);
    Ok(response(
        "application/json",
        futures_util::StreamExt::chain(first, rest),
    ))
}

fn progress(line: image::Progress) -> Progress {
    let bytes = |n: Option<u64>| n.map_or(0, |n| i64::try_from(n).unwrap_or(i64::MAX));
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

/// Docker ends each object of such a stream with CR LF.
fn encode(line: &Progress) -> Bytes {
    let text = json::to_bytes(line);
    let mut out = BytesMut::with_capacity(text.len() + 1);
    out.put_slice(text.trim_ascii_end());
    out.put_slice(b"\r\n");
    out.freeze()
}

/// Streams one JSON document per line.
pub(crate) fn json_lines<T, S>(items: S) -> Response
where
    T: serde::Serialize,
    S: Stream<Item = T> + Send + 'static,
{
    response(
        "application/json",
        futures_util::StreamExt::map(items, |item| json::to_bytes(&item)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_of_layers_have_details() {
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

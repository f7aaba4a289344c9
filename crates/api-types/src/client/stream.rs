//! Streamed responses.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt};
use http_body_util::BodyDataStream;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    call::{Response, collect},
    error::{ClientError, Result},
};
use crate::wire::{
    FrameDecoder, LogFrame, LogStream, WaitResult,
    json::{self, ReadError},
};

/// The maximum size of one message of a JSON stream.
const MAX_MESSAGE: usize = 16 << 20;

/// The chunks of a response body.
#[derive(Debug)]
pub struct ByteStream(BodyDataStream<Incoming>);

impl ByteStream {
    pub(super) fn new(response: Response) -> Self {
        Self(BodyDataStream::new(response.into_body()))
    }
}

impl Stream for ByteStream {
    type Item = Result<Bytes>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(cx).map_err(ClientError::Lost)
    }
}

/// A response with one JSON document per line: events, progress or statistics.
#[derive(Debug)]
pub struct JsonStream<T> {
    bytes: ByteStream,
    pending: BytesMut,
    ended: bool,
    decode: fn(&[u8]) -> std::result::Result<T, ReadError>,
}

impl<T> JsonStream<T> {
    pub(super) fn new(response: Response) -> Self
    where
        T: DeserializeOwned,
    {
        Self {
            bytes: ByteStream::new(response),
            pending: BytesMut::new(),
            ended: false,
            decode: json::from_slice,
        }
    }

    /// Yields the documents with all fields that the daemon sent, for `--format`.
    pub fn untyped(self) -> JsonStream<Value> {
        JsonStream {
            bytes: self.bytes,
            pending: self.pending,
            ended: self.ended,
            decode: json::parse,
        }
    }

    /// Returns the next complete line. The last line does not need a line feed.
    fn take_line(&mut self) -> Option<BytesMut> {
        while let Some(end) = self.pending.iter().position(|&b| b == b'\n') {
            let line = self.pending.split_to(end + 1);
            if !line.trim_ascii().is_empty() {
                return Some(line);
            }
        }
        (self.ended && !self.pending.trim_ascii().is_empty()).then(|| self.pending.split())
    }

    fn fail(&mut self, error: ClientError) -> Poll<Option<Result<T>>> {
        self.ended = true;
        self.pending.clear();
        Poll::Ready(Some(Err(error)))
    }
}

impl<T> Stream for JsonStream<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(line) = self.take_line() {
                return Poll::Ready(Some(Ok((self.decode)(&line)?)));
            }
            if self.ended {
                return Poll::Ready(None);
            }
            if self.pending.len() > MAX_MESSAGE {
                return self.fail(ClientError::TooLong { limit: MAX_MESSAGE });
            }
            match ready!(self.bytes.poll_next_unpin(cx)) {
                None => self.ended = true,
                Some(Err(error)) => return self.fail(error),
                Some(Ok(bytes)) => self.pending.extend_from_slice(&bytes),
            }
        }
    }
}

/// The logs of a container, task or service. Terminal output is not split into frames, and is returned as standard output.
#[derive(Debug)]
pub struct LogFrames {
    bytes: ByteStream,
    /// `None` for the output of a terminal.
    decoder: Option<FrameDecoder>,
}

impl LogFrames {
    pub(super) fn new(response: Response) -> Self {
        let content_type = response.headers().get(http::header::CONTENT_TYPE);
        let raw = content_type.is_some_and(|kind| kind == "application/vnd.docker.raw-stream");
        Self {
            decoder: (!raw).then(FrameDecoder::default),
            bytes: ByteStream::new(response),
        }
    }

    /// Whether the bytes of [`Self::into_bytes`] contain frame headers.
    pub fn is_multiplexed(&self) -> bool {
        self.decoder.is_some()
    }

    /// Returns the undecoded stream.
    pub fn into_bytes(self) -> ByteStream {
        self.bytes
    }
}

impl Stream for LogFrames {
    type Item = Result<LogFrame>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { bytes, decoder } = &mut *self;
        let Some(decoder) = decoder else {
            let stream = LogStream::Stdout;
            return bytes
                .poll_next_unpin(cx)
                .map_ok(|payload| LogFrame { stream, payload });
        };
        loop {
            if let Some(frame) = decoder.next_frame()? {
                return Poll::Ready(Some(Ok(frame)));
            }
            let Some(chunk) = ready!(bytes.poll_next_unpin(cx)) else {
                std::mem::take(decoder).finish()?;
                return Poll::Ready(None);
            };
            decoder.push(&chunk?);
        }
    }
}

/// A pending wait for a container to exit. The daemon has already registered the wait, so the exit cannot be missed.
#[derive(Debug)]
pub struct PendingExit(pub(super) Response);

impl PendingExit {
    /// Waits for the exit. Returns `None` if the daemon ends the response without an exit status.
    pub async fn result(self) -> Result<Option<WaitResult>> {
        let result = json::parse(&collect(self.0).await?).ok();
        let result = result.filter(|result| result.get("StatusCode").is_some());
        Ok(result.map(json::from_value).transpose()?)
    }
}

//! A response body on its way to the client.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::Instant;

use crate::access_log::Entry;
use crate::backend::framing::Decoder;
use crate::backend::http1::Exchange;
use crate::backend::http2::Channel;
use crate::client::registry::{OpenRequest, Unsent};
use crate::failure::Failure;
use crate::routing::activity::InUse;
use crate::routing::target::Lease;
use crate::timer::Timer;

pub(super) enum Source {
    /// A body that the router has created.
    Text(Bytes),
    Http1(Exchange),
    Http2 {
        body: Incoming,
        _channel: Channel,
    },
}

/// A response, before it is attached to its request.
pub(super) struct Reply {
    pub(super) status: http::StatusCode,
    pub(super) headers: http::HeaderMap,
    pub(super) source: Source,
    /// Keeps the backend busy until the body has ended.
    pub(super) lease: Option<Lease>,
    pub(super) in_use: InUse,
    /// How long the backend may pause within the body.
    pub(super) timeout: Option<Duration>,
}

impl Reply {
    pub(super) fn new(status: http::StatusCode, headers: http::HeaderMap, source: Source) -> Self {
        Self {
            status,
            headers,
            source,
            lease: None,
            in_use: InUse::new(),
            timeout: None,
        }
    }

    pub(super) fn into_response(
        self,
        request: OpenRequest,
        log: Option<Box<Entry>>,
    ) -> http::Response<ResponseBody> {
        let mut response = http::Response::new(ResponseBody {
            source: self.source,
            _lease: self.lease,
            _in_use: self.in_use,
            timeout: self.timeout,
            deadline: None,
            timer: Timer::default(),
            request,
            log,
        });
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }
}

pub(super) struct ResponseBody {
    source: Source,
    _lease: Option<Lease>,
    _in_use: InUse,
    timeout: Option<Duration>,
    /// Set while the body waits for the backend.
    deadline: Option<Instant>,
    timer: Timer,
    request: OpenRequest,
    log: Option<Box<Entry>>,
}

impl Body for ResponseBody {
    type Data = Unsent;
    type Error = Failure;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Unsent>, Failure>>> {
        let this = self.get_mut();
        let mut poll = match &mut this.source {
            Source::Text(text) if text.is_empty() => Poll::Ready(None),
            Source::Text(text) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
            Source::Http1(exchange) => exchange.poll_frame(cx).map(Result::transpose),
            Source::Http2 { body, .. } => Pin::new(body)
                .poll_frame(cx)
                .map_err(|_| Failure::BadResponse),
        };
        if poll.is_ready() {
            this.deadline = None;
        } else if let Some(timeout) = this.timeout {
            let deadline = *this
                .deadline
                .get_or_insert_with(|| Instant::now() + timeout);
            if this.timer.expired(cx, deadline) {
                poll = Poll::Ready(Some(Err(Failure::Timeout)));
            }
        }
        if let (Some(log), Poll::Ready(Some(result))) = (&mut this.log, &poll) {
            match result {
                Ok(frame) => log.line.bytes += frame.data_ref().map_or(0, Bytes::len),
                Err(failure) => log.line.error = Some(failure.to_string()),
            }
        }
        let client = &this.request.0;
        client.returned_frame.set(Some(poll.is_ready()));
        poll.map_ok(|frame| frame.map_data(|bytes| Unsent::new(client, bytes)))
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Text(text) => text.is_empty(),
            Source::Http1(exchange) => exchange.decoder == Decoder::Done,
            Source::Http2 { body, .. } => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Text(text) => SizeHint::with_exact(text.len() as u64),
            Source::Http1(exchange) => match exchange.decoder {
                Decoder::Length(length) => SizeHint::with_exact(length),
                _ => SizeHint::new(),
            },
            Source::Http2 { body, .. } => body.size_hint(),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.request.0.returned_frame.set(Some(false));
    }
}

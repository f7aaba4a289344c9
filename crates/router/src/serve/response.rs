//! A response body on its way to the client.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderValue};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use tokio::time::Instant;

use super::compress::Compressed;
use crate::access_log::Entry;
use crate::backend::framing::Decoder;
use crate::backend::http1::Exchange;
use crate::backend::http2::Channel;
use crate::client::registry::{OpenRequest, Unsent};
use crate::client::request::Head;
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
    Compressed(Box<Compressed>),
}

pub(super) type Polled = Poll<Option<Result<Frame<Bytes>, Failure>>>;

impl Source {
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Polled {
        match self {
            Self::Text(text) if text.is_empty() => Poll::Ready(None),
            Self::Text(text) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(text))))),
            Self::Http1(exchange) => exchange.poll_frame(cx).map(Result::transpose),
            Self::Http2 { body, .. } => Pin::new(body)
                .poll_frame(cx)
                .map_err(|_| Failure::BadResponse),
            Self::Compressed(body) => body.poll_frame(cx),
        }
    }

    pub(super) fn is_end_stream(&self) -> bool {
        match self {
            Self::Text(text) => text.is_empty(),
            Self::Http1(exchange) => exchange.decoder == Decoder::Done,
            Self::Http2 { body, .. } => body.is_end_stream(),
            Self::Compressed(body) => body.is_end_stream(),
        }
    }

    /// Returns the number of remaining bytes, if it is known.
    pub(super) fn length(&self) -> Option<u64> {
        match self {
            Self::Text(text) => Some(text.len() as u64),
            Self::Http1(exchange) => match exchange.decoder {
                Decoder::Length(length) => Some(length),
                _ => None,
            },
            Self::Http2 { body, .. } => body.size_hint().exact(),
            Self::Compressed(_) => None,
        }
    }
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

    /// Returns a response of the router itself.
    pub(super) fn text(head: &Head, status: http::StatusCode, mut body: String) -> Self {
        let mut headers = http::HeaderMap::new();
        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        if head.parts.method == http::Method::HEAD {
            body.clear();
        }
        Self::new(status, headers, Source::Text(body.into()))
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
        let mut poll = this.source.poll_frame(cx);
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
        self.source.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.source
            .length()
            .map(SizeHint::with_exact)
            .unwrap_or_default()
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.request.0.returned_frame.set(Some(false));
    }
}

//! The body of an HTTP/1 or HTTP/2 request.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame};
use hyper::body::Incoming;

use super::registry::Client;
use crate::failure::Failure;

pub(crate) enum RequestBody {
    Http1(Incoming),
    Http2 {
        stream: h2::RecvStream,
        length: Option<u64>,
        client: Rc<Client>,
    },
}

impl RequestBody {
    /// Returns the declared length. It must be called before the body is read.
    pub(crate) fn length(&self) -> Option<u64> {
        match self {
            Self::Http1(body) => body.size_hint().exact(),
            Self::Http2 { length, .. } => *length,
        }
    }

    pub(crate) fn is_end_stream(&self) -> bool {
        match self {
            Self::Http1(body) => body.is_end_stream(),
            Self::Http2 { stream, .. } => stream.is_end_stream(),
        }
    }

    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        let (stream, client) = match self {
            Self::Http1(body) => return Pin::new(body).poll_frame(cx).map_err(|_| Failure::Body),
            Self::Http2 { stream, client, .. } => (stream, client),
        };

        let frame = match ready!(stream.poll_data(cx)) {
            Some(Ok(data)) => {
                let _ = stream.flow_control().release_capacity(data.len());
                client.uploaded.update(|bytes| bytes + data.len());
                Ok(Some(Frame::data(data)))
            }
            Some(Err(error)) => Err(error),
            None => ready!(stream.poll_trailers(cx)).map(|trailers| trailers.map(Frame::trailers)),
        };
        Poll::Ready(frame.map_err(|_| Failure::Body).transpose())
    }
}

//! Drains request bodies that a handler does not read.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::{Error, body::Body};
use bytes::{Buf, Bytes};
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use tokio::time::{Duration, timeout};

/// The limits on draining. Beyond them the connection is closed.
const LIMIT: usize = 64 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);

/// A body that is drained when it is dropped. Otherwise a client that is still sending would see a broken connection instead of
/// the response.
pub(super) struct Drained(Option<Body>);

impl Drained {
    pub(super) fn around(body: Body) -> Body {
        Body::new(Self(Some(body)))
    }
}

impl http_body::Body for Drained {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0
            .as_ref()
            .map_or_else(SizeHint::default, http_body::Body::size_hint)
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        let unread = self.0.take();
        let Some(mut body) = unread.filter(|body| !http_body::Body::is_end_stream(body)) else {
            return;
        };
        let rest = async move {
            let mut read = 0;
            while let Some(Ok(frame)) = body.frame().await {
                read += frame.data_ref().map_or(0, Buf::remaining);
                if read > LIMIT {
                    break;
                }
            }
        };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(timeout(TIMEOUT, rest));
        }
    }
}

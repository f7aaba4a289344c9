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
pub(super) struct Drained(Body);

impl Drained {
    pub(super) fn around(body: Body) -> Body {
        Body::new(Self(body))
    }
}

impl http_body::Body for Drained {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        Pin::new(&mut self.0).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        if http_body::Body::is_end_stream(&self.0) {
            return;
        }
        let mut body = std::mem::take(&mut self.0);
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

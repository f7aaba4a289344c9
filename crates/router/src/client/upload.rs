//! A request body on its way to a backend: its size limit, its timeout, and a copy for retries.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use tokio::time::Instant;

use super::body::RequestBody;
use super::registry::{Client, Stall};
use super::request::Head;
use crate::failure::Failure;
use crate::limits::{LINGER, REPLAY_SIZE};
use crate::timer::Timer;

struct State {
    /// `None` only during the drop.
    body: Option<RequestBody>,
    client: Rc<Client>,
    http2: bool,
    /// The declared length.
    length: Option<u64>,
    received: u64,
    limit: u64,
    finished: bool,
    failure: Option<Failure>,
    /// All received bytes, while a retry is possible.
    copy: Option<Vec<u8>>,
    /// The number of the current attempt. Readers of earlier attempts fail.
    attempt: u8,
    progress_at: Instant,
    stall: Option<Stall>,
    stall_timeout: Option<Duration>,
    timer: Timer,
}

impl State {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Failure>> {
        let Some(body) = self.body.as_mut().filter(|_| !self.finished) else {
            return Poll::Ready(Ok(None));
        };
        let Poll::Ready(frame) = body.poll_frame(cx) else {
            let stall = self.stall.get_or_insert_with(|| Stall::new(&self.client));
            let pause = self.client.pause.get();
            return match self.stall_timeout.map(|timeout| timeout.max(pause)) {
                Some(timeout) if self.timer.expired(cx, stall.since + timeout) => {
                    Poll::Ready(Err(Failure::BodyTimeout))
                }
                _ => Poll::Pending,
            };
        };
        self.stall = None;
        self.progress_at = Instant::now();
        let frame = frame.transpose()?;
        // The reset of an HTTP/2 stream must not pass as the end of its body.
        let reset = frame.is_none() && self.http2 && !body.is_end_stream();
        // Trailers end the body. They are dropped, so they cannot add headers that were filtered.
        let Some(data) = frame.and_then(|frame| frame.into_data().ok()) else {
            self.finished = !reset && self.length.is_none_or(|length| length == self.received);
            return Poll::Ready(self.finished.then_some(None).ok_or(Failure::Body));
        };
        self.received += data.len() as u64;
        if self.length.is_some_and(|length| self.received > length) {
            return Poll::Ready(Err(Failure::Body));
        }
        if self.received > self.limit {
            return Poll::Ready(Err(Failure::TooLarge));
        }
        self.finished = self.length == Some(self.received);
        match &mut self.copy {
            Some(copy) if copy.len() + data.len() <= REPLAY_SIZE => copy.extend_from_slice(&data),
            _ => self.copy = None,
        }
        Poll::Ready(Ok(Some(data)))
    }
}

impl Drop for State {
    /// Dropping an unfinished HTTP/2 body resets its stream. curl 7.88 then ignores the response.
    fn drop(&mut self) {
        if let Some(mut body) = self
            .body
            .take_if(|body| self.http2 && !body.is_end_stream())
        {
            tokio::task::spawn_local(tokio::time::timeout(LINGER, async move {
                while let Some(Ok(_)) = poll_fn(|cx| body.poll_frame(cx)).await {}
            }));
        }
    }
}

/// A request body. A request without a body allocates nothing.
#[derive(Default)]
pub(crate) struct Upload(Option<Rc<RefCell<State>>>);

impl Upload {
    pub(crate) fn new(
        body: RequestBody,
        head: &Head,
        client: &Rc<Client>,
        stall: Duration,
    ) -> Self {
        if body.is_end_stream() {
            return Self(None);
        }
        Self(Some(Rc::new(RefCell::new(State {
            length: body.length(),
            body: Some(body),
            client: client.clone(),
            http2: head.parts.version == http::Version::HTTP_2,
            received: 0,
            limit: u64::MAX,
            finished: false,
            failure: None,
            copy: head.parts.method.is_idempotent().then(Vec::new),
            attempt: 0,
            progress_at: Instant::now(),
            stall: None,
            // A gRPC client may pause between the messages of a stream.
            stall_timeout: (!head.is_grpc()).then_some(stall),
            timer: Timer::default(),
        }))))
    }

    /// Returns a reader that starts at the first byte and accepts up to `limit` bytes.
    /// With `keep_copy`, the body can be sent again even if its method is not idempotent.
    pub(crate) fn reader(&self, limit: Option<u64>, keep_copy: bool) -> Result<Reader, Failure> {
        // The previous attempt may have read further since the decision to retry.
        if !self.can_restart() {
            return Err(Failure::Unanswered);
        }
        let mut reader = Reader::default();
        if let Some(shared) = &self.0 {
            let mut state = shared.borrow_mut();
            state.limit = limit.unwrap_or(u64::MAX);
            if state.length.unwrap_or(state.received) > state.limit {
                return Err(Failure::TooLarge);
            }
            if keep_copy {
                state.copy.get_or_insert_default();
            }
            state.attempt += 1;
            reader.attempt = state.attempt;
            reader.replay = state.copy.clone().unwrap_or_default().into();
            reader.state = Some(shared.clone());
        }
        Ok(reader)
    }

    /// Returns whether a new reader would return the complete body.
    pub(crate) fn can_restart(&self) -> bool {
        let state = self.0.as_ref().map(|state| state.borrow());
        state.is_none_or(|state| state.received == 0 || state.copy.is_some())
    }

    /// Returns whether the client has sent the complete body.
    pub(crate) fn is_finished(&self) -> bool {
        self.0.as_ref().is_none_or(|state| state.borrow().finished)
    }

    /// Returns the error that a reader has reported.
    pub(crate) fn failure(&self) -> Option<Failure> {
        self.0.as_ref()?.borrow().failure
    }

    /// Returns when the backend's time to respond starts, for a request that was sent at `start`.
    /// Time that is spent on the client's body does not count.
    pub(crate) fn response_due_from(&self, start: Instant) -> Instant {
        match self.0.as_ref().map(|state| state.borrow()) {
            Some(state) if state.stall.is_some() && state.stall_timeout.is_some() => Instant::now(),
            Some(state) => state.progress_at.max(start),
            None => start,
        }
    }
}

/// The request body of one attempt.
#[derive(Default)]
pub(crate) struct Reader {
    state: Option<Rc<RefCell<State>>>,
    attempt: u8,
    /// The bytes that earlier attempts have received.
    replay: Bytes,
}

impl Reader {
    /// Returns the declared length of the complete body.
    pub(crate) fn length(&self) -> Option<u64> {
        self.state
            .as_ref()
            .map_or(Some(0), |state| state.borrow().length)
    }

    pub(crate) fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, Failure>> {
        let Some(state) = &self.state else {
            return Poll::Ready(Ok(None));
        };
        if !self.replay.is_empty() {
            return Poll::Ready(Ok(Some(std::mem::take(&mut self.replay))));
        }
        let mut state = state.borrow_mut();
        if state.attempt != self.attempt || state.failure.is_some() {
            return Poll::Ready(Err(Failure::Body));
        }
        let result = ready!(state.poll_data(cx));
        state.failure = result.as_ref().err().copied();
        Poll::Ready(result)
    }
}

impl Body for Reader {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Failure>>> {
        let data = ready!(self.poll_data(cx));
        Poll::Ready(data.map(|data| data.map(Frame::data)).transpose())
    }

    fn is_end_stream(&self) -> bool {
        self.replay.is_empty()
            && self
                .state
                .as_ref()
                .is_none_or(|state| state.borrow().finished)
    }

    fn size_hint(&self) -> SizeHint {
        self.length().map(SizeHint::with_exact).unwrap_or_default()
    }
}

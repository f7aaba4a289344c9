//! Forwards requests about the cluster to the leader.
//!
//! A request takes effect at most once. It is retried only if it cannot have had an effect: no leader was reached, no byte
//! was sent, the receiver replied with [`NOT_LEADER`], or the request is a read. Otherwise the client gets an error saying
//! that the outcome is unknown.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};
use http_body::Body as _;
use http_body_util::BodyExt;
use shoal_backoff::Backoff;
use tokio::time::{Duration, Instant, sleep, timeout};
use tokio_util::io::InspectWriter;

use super::proxy;
use crate::{
    server::{
        backend::Backend,
        body::{BODY_LIMIT, read},
        error::{ApiError, ApiResult, NotLeader},
        route::{Handler, Route, Scope},
    },
    swarm::{BoxDuplex, ControlError, Forward, SwarmError},
};

/// The response header that reports that this manager is not the leader and that the request had no effect.
const NOT_LEADER: HeaderName = HeaderName::from_static("x-shoal-not-leader");

/// How long a request is retried. An election takes a second unless the vote is split.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts doubles from the minimum to the maximum.
const MIN_BACKOFF: Duration = Duration::from_millis(25);
const MAX_BACKOFF: Duration = Duration::from_millis(150);
/// How long to wait for the leader's response. The leader waits at most 10 seconds for its followers.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A client's request for the leader, buffered so that it can be retried.
#[derive(Clone)]
pub(crate) struct LeaderRequest {
    backend: Backend,
    /// Serves the request if this node is the leader, or is not a manager.
    handler: Handler,
    parts: Parts,
    body: Bytes,
    allows_stale_read: bool,
    response_timeout: Duration,
}

enum Attempt {
    Done(ApiResult<Response>),
    /// The request had no effect and can be retried. If no attempts remain, the client gets this error.
    Retry(ApiError),
}

impl Attempt {
    fn no_leader() -> Self {
        Self::Retry(ControlError::NoLeader { leader: None }.into())
    }
}

impl LeaderRequest {
    pub(in crate::server) async fn read(
        backend: &Backend,
        route: &Route,
        request: Request,
    ) -> ApiResult<Self> {
        let (parts, body) = request.into_parts();
        Ok(Self {
            backend: backend.clone(),
            handler: route.handler.clone(),
            parts,
            body: read(body).await?,
            allows_stale_read: route.method == Method::GET && !matches!(route.scope, Scope::Leader),
            response_timeout: RESPONSE_TIMEOUT,
        })
    }

    /// Returns a copy of the client's request.
    pub(in crate::server) fn request(&self) -> Request {
        Request::from_parts(self.parts.clone(), self.body.clone().into())
    }

    pub(crate) fn method(&self) -> &Method {
        &self.parts.method
    }

    pub(crate) fn body(&self) -> &[u8] {
        &self.body
    }

    pub(crate) fn headers_mut(&mut self) -> &mut HeaderMap {
        &mut self.parts.headers
    }

    /// Makes a read fail without a quorum, instead of being served from this manager's state.
    pub(crate) fn require_leader(&mut self) {
        self.allows_stale_read = false;
    }

    /// Gives the leader more time to respond.
    pub(crate) fn extend_timeout(&mut self, extra: Duration) {
        self.response_timeout = self.response_timeout.saturating_add(extra);
    }

    /// Returns the leader's response, retrying during an election.
    pub(crate) async fn send(&self) -> ApiResult<Response> {
        let started = Instant::now();
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let error = match self.attempt().await {
                Attempt::Done(Ok(response)) if !self.allows_stale_read && is_stale(&response) => {
                    ControlError::NoLeader { leader: None }.into()
                }
                Attempt::Done(result) => return result,
                Attempt::Retry(error) => error,
            };
            // Jitter spreads the retries of the clients that wait for the same election.
            let delay = backoff.next_jittered(&mut rand::rng());
            if started.elapsed() + delay > RETRY_TIMEOUT {
                return Err(error);
            }
            tracing::debug!(reason = %error.message, uri = %self.parts.uri, "retrying a request to the leader");
            sleep(delay).await;
        }
    }

    async fn attempt(&self) -> Attempt {
        // On a node that is not a manager, the handler returns Docker's error message.
        if self.backend.membership.control().is_none() {
            return self.serve_locally().await;
        }
        match self.backend.membership.forward().await {
            Ok(Forward::Here) => self.serve_locally().await,
            Ok(Forward::To(leader)) => Box::pin(self.forward(leader)).await,
            Ok(Forward::Nobody(reason)) if self.allows_stale_read => {
                let mut attempt = self.serve_locally().await;
                if let Attempt::Done(Ok(response)) = &mut attempt {
                    mark_stale(response, &reason);
                }
                attempt
            }
            Ok(Forward::Nobody(reason)) => Attempt::Done(Err(ApiError::unavailable(reason))),
            Err(error @ SwarmError::Unavailable(_)) => Attempt::Retry(error.into()),
            Err(error) => Attempt::Done(Err(error.into())),
        }
    }

    async fn serve_locally(&self) -> Attempt {
        let response = serve_and_mark(&self.backend, &self.handler, self.request()).await;
        match response.extensions().get::<NotLeader>() {
            Some(_) => Attempt::no_leader(),
            None => Attempt::Done(Ok(response)),
        }
    }

    async fn forward(&self, leader: BoxDuplex) -> Attempt {
        let was_sent = Arc::new(AtomicBool::new(false));
        let flag = was_sent.clone();
        let stream = InspectWriter::new(leader, move |_| flag.store(true, Ordering::Release));
        // When this closure runs, the connection has been dropped, so no more bytes can be sent.
        let failed = |error: &(dyn Error + 'static)| {
            tracing::debug!(error, "failed to get a response from the leader");
            if self.parts.method.is_safe() || !was_sent.load(Ordering::Acquire) {
                return Attempt::no_leader();
            }
            let message = "lost the connection to the leader before it responded; the request may have taken effect, so check \
                           before you retry it";
            let error = ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message);
            Attempt::Done(Err(error))
        };
        let sending = proxy::send(stream, self.request(), None);
        let response = match timeout(self.response_timeout, sending).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return failed(&error),
            Err(elapsed) => return failed(&elapsed),
        };
        if response.headers().contains_key(NOT_LEADER) {
            return Attempt::no_leader();
        }
        if !is_short(response.body()) {
            return Attempt::Done(Ok(response));
        }
        // Buffer the body, so that a truncated response is detected as a failed attempt.
        let (head, body) = response.into_parts();
        match body.collect().await {
            Ok(body) => Attempt::Done(Ok(Response::from_parts(head, body.to_bytes().into()))),
            Err(error) => failed(&error),
        }
    }
}

/// Serves a cluster request that another manager has forwarded. Sets [`NOT_LEADER`] if the sender should retry.
pub(in crate::server) async fn serve_forwarded(
    backend: &Backend,
    handler: &Handler,
    request: Request,
) -> Response {
    let mut response = match backend.membership.control() {
        Some(_) => serve_and_mark(backend, handler, request).await,
        // This node was demoted or removed after the sender chose it.
        None => ApiError::not_the_leader().into_response(),
    };
    if response.extensions().get::<NotLeader>().is_some() {
        let headers = response.headers_mut();
        headers.insert(NOT_LEADER, HeaderValue::from_static("1"));
    }
    response
}

/// Serves a request on this manager, and marks a read as stale if the quorum was lost at any time
/// meanwhile. The read then has the local state, even if this manager was the leader at its start.
async fn serve_and_mark(backend: &Backend, handler: &Handler, request: Request) -> Response {
    let is_read = request.method() == Method::GET;
    let control = backend.membership.control().filter(|_| is_read);
    let quorum = control.map(|control| control.watch_quorum());
    let mut response = handler.call(backend, request).await;

    if let Some(quorum) = &quorum {
        let lost = quorum.borrow();
        if let Some(lost) = &*lost {
            mark_stale(&mut response, &lost.to_string());
        } else if lost.has_changed() {
            mark_stale(&mut response, "The swarm had no leader during the request.");
        }
    }
    response
}

/// Whether the body has a known length that is small enough to buffer.
pub(crate) fn is_short(body: &Body) -> bool {
    let length = body.size_hint().exact();
    length.is_some_and(|length| length <= BODY_LIMIT as u64)
}

fn is_stale(response: &Response) -> bool {
    response.headers().contains_key(header::WARNING)
}

/// Adds the warning that HTTP caches use for a stale response (RFC 7234, 5.5.1).
fn mark_stale(response: &mut Response, reason: &str) {
    let quoted = reason.replace(['"', '\\'], "'");
    if let Ok(warning) = HeaderValue::from_str(&format!("110 shoal \"{quoted}\"")) {
        response.headers_mut().insert(header::WARNING, warning);
    }
}

//! Limits the connections of a listener, so that idle clients cannot use up the daemon's file descriptors.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use axum::body::Body;
use http::Response;
use http_body_util::BodyExt;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The maximum number of open connections for one listener. A lower limit applies if the process has a low limit on open files.
const CONNECTIONS_MAX: usize = 1024;

/// One connection.
#[derive(Debug)]
pub(super) struct Connection {
    accepted: Instant,
    /// The number of requests whose response is not completely sent.
    requests: AtomicUsize,
    /// When the last request finished, in microseconds since the connection was accepted.
    answered: AtomicU64,
    /// Whether the client has shown a valid token. `None` if the listener needs no token.
    authenticated: Option<Arc<AtomicBool>>,
    /// Cancelled to close the connection.
    pub(super) close: CancellationToken,
}

impl Connection {
    /// Returns `None` if the connection must stay open. Otherwise the connection with the lowest value is closed first.
    fn closing_order(&self) -> Option<(bool, Instant)> {
        match &self.authenticated {
            // Anyone can keep a connection busy, by not reading its responses.
            Some(known) if !known.load(Ordering::Relaxed) => Some((false, self.accepted)),
            _ => Some((true, self.idle_since()?)),
        }
    }

    fn idle_since(&self) -> Option<Instant> {
        let is_idle = self.requests.load(Ordering::Relaxed) == 0;
        let answered = std::time::Duration::from_micros(self.answered.load(Ordering::Relaxed));
        is_idle.then_some(self.accepted + answered)
    }

    /// Counts a request as active until the returned guard is dropped.
    pub(super) fn request(self: &Arc<Self>) -> Request {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Request(Arc::clone(self))
    }
}

/// An active request.
#[derive(Debug)]
pub(super) struct Request(Arc<Connection>);

impl Request {
    /// Keeps the request active until the response's body ends.
    pub(super) fn until_answered(self, response: Response<Body>) -> Response<Body> {
        // The closure owns the guard, so the guard lives as long as the body. Use `map_err` because, unlike `map_frame`, it
        // preserves the body's length.
        let hold = move |error: axum::Error| {
            let _request = &self;
            error
        };
        response.map(|body| Body::new(body.map_err(hold)))
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        let now = u64::try_from(self.0.accepted.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.0.answered.store(now, Ordering::Relaxed);
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// All connections of one listener.
#[derive(Debug)]
pub(super) struct Connections {
    limit: usize,
    all: Vec<Arc<Connection>>,
}

impl Connections {
    pub(super) fn new() -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let files = usize::try_from(files).unwrap_or(usize::MAX);
        Self {
            limit: (files / 4).clamp(1, CONNECTIONS_MAX),
            all: Vec::new(),
        }
    }

    /// Registers a connection. Above the limit, closes the oldest unauthenticated connection, or else the one that has been
    /// idle longest, if any is idle.
    pub(super) fn register(&mut self, authenticated: Option<Arc<AtomicBool>>) -> Arc<Connection> {
        if self.all.len() >= self.limit {
            // Remove the closed connections. A connection is closed if this list holds the only reference to it.
            self.all.retain(|connection| {
                Arc::strong_count(connection) > 1 && !connection.close.is_cancelled()
            });
        }
        if self.all.len() >= self.limit {
            let idle = self
                .all
                .iter()
                .filter_map(|connection| Some((connection.closing_order()?, connection)));
            if let Some((_, idlest)) = idle.min_by_key(|(since, _)| *since) {
                idlest.close.cancel();
            }
        }
        let connection = Arc::new(Connection {
            accepted: Instant::now(),
            requests: AtomicUsize::new(0),
            answered: AtomicU64::new(0),
            authenticated,
            close: CancellationToken::new(),
        });
        self.all.push(Arc::clone(&connection));
        connection
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn reaching_the_connection_limit_closes_the_oldest_idle_connection() {
        let mut connections = Connections {
            limit: 3,
            all: Vec::new(),
        };
        let mut come = async || {
            advance(Duration::from_secs(1)).await;
            connections.register(None)
        };
        let (busy, second, third) = (come().await, come().await, come().await);
        let request = busy.request();
        // A request resets the second connection's idle time, so the third connection is closed
        // instead.
        advance(Duration::from_secs(1)).await;
        drop(second.request());
        let fourth = come().await;
        assert!(third.close.is_cancelled(), "{connections:?}");
        assert!(!busy.close.is_cancelled() && !second.close.is_cancelled());
        drop(third);
        let answer = request.until_answered(Response::new(Body::from("x")));
        assert_eq!(http_body::Body::size_hint(answer.body()).exact(), Some(1));
        assert!(busy.idle_since().is_none());
        drop(answer);
        assert!(busy.idle_since().is_some());
        drop((busy, second, fourth));
        assert!(!connections.register(None).close.is_cancelled());
        assert_eq!(connections.all.len(), 1);
    }

    #[tokio::test]
    async fn the_connection_limit_evicts_unauthenticated_clients_first() {
        let mut connections = Connections {
            limit: 2,
            all: Vec::new(),
        };
        let mut connect = |known| connections.register(Some(Arc::new(AtomicBool::new(known))));
        let (idle, stranger) = (connect(true), connect(false));
        let _request = stranger.request();
        let _third = connect(false);
        assert!(stranger.close.is_cancelled() && !idle.close.is_cancelled());
    }
}

//! The connections to a remote daemon, where each new one costs two or more round trips.
//!
//! Calls share one HTTP/2 connection, so concurrent calls take one round trip together. Upgrades,
//! uploads and downloads still get their own connections, which can be opened in advance.

#[cfg(test)]
mod tests;

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use http::{Method, Request, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time::Instant};
use tokio_util::{io::InspectReader, task::AbortOnDropHandle};

use super::{
    call::{Body, HOST, Response, full},
    connection::{Connection, exchange},
    endpoint::Endpoint,
};

/// A connection that has been silent for this long gets no new requests. A firewall may have
/// dropped it, or it may have closed unnoticed while a prompt blocked the runtime.
const MAX_IDLE: Duration = Duration::from_secs(15);
/// The largest URI and headers to send with HTTP/2. Daemons accept more with HTTP/1.1.
const MAX_HEAD: usize = 8 << 10;
/// The most concurrent calls to a daemon without HTTP/2. By default, sshd allows ten sessions.
const MAX_HTTP1_CALLS: usize = 4;
/// The flow-control window of one response.
const STREAM_WINDOW: u32 = 8 << 20;
/// Responses that are not being read must not use up this window, and so block the others.
const CONNECTION_WINDOW: u32 = 1 << 30;

/// The stage at which a request failed.
#[derive(Debug)]
pub(super) enum SendError {
    Connect(io::Error),
    Exchange(hyper::Error),
}

#[derive(Debug)]
pub(super) struct Pool {
    endpoint: Endpoint,
    /// Locked while the shared connection is being opened.
    state: tokio::sync::Mutex<State>,
    spares: Mutex<Vec<Spare>>,
    http1_calls: Semaphore,
}

#[derive(Debug)]
enum State {
    Closed,
    Open(Arc<Shared>),
    /// The calls that have waited for this attempt get its error, instead of making their own.
    Failed(Instant, io::ErrorKind, String),
}

/// The HTTP/2 connection.
#[derive(Debug)]
struct Shared {
    sender: SendRequest<Body>,
    first_byte: Arc<OnceLock<u8>>,
    answered_at: Mutex<Instant>,
}

#[derive(Debug)]
struct Spare {
    connection: AbortOnDropHandle<io::Result<Connection>>,
    started_at: Instant,
}

impl Pool {
    /// Returns `None` if connections to `endpoint` are cheap, or may pass through an HTTP proxy.
    pub(super) fn of(endpoint: &Endpoint) -> Option<Arc<Self>> {
        let is_pooled = match endpoint {
            Endpoint::Token(..) => true,
            Endpoint::Custom(dialer) => dialer.is_remote(),
            Endpoint::Unix(_) | Endpoint::Tcp(_) | Endpoint::Tls(..) => false,
        };
        is_pooled.then(|| {
            Arc::new(Self {
                endpoint: endpoint.clone(),
                state: tokio::sync::Mutex::new(State::Closed),
                spares: Mutex::default(),
                http1_calls: Semaphore::new(MAX_HTTP1_CALLS),
            })
        })
    }

    /// Sends a request on the shared connection. A write takes effect at most once.
    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response, SendError> {
        let mut may_retry = true;
        while head_size(&request) <= MAX_HEAD {
            let (shared, is_reused) = self.shared().await.map_err(SendError::Connect)?;
            if shared.is_refused() {
                break;
            }

            let mut copy = request.clone().map(full);
            *copy.uri_mut() = absolute(request.uri());
            let mut error = match shared.sender.clone().try_send_request(copy).await {
                Ok(response) => {
                    *shared.answered_at.lock() = Instant::now();
                    return Ok(response);
                }
                Err(_) if shared.is_refused() => break,
                Err(error) => error,
            };

            // The daemon may have restarted since the previous call.
            let is_harmless = error.take_message().is_some() || request.method() == Method::GET;
            if !(is_reused && is_harmless && may_retry) {
                return Err(SendError::Exchange(error.into_error()));
            }
            may_retry = false;
            self.discard(&shared).await;
        }

        let _permit = self.http1_calls.acquire().await;
        let connection = self.connect().await.map_err(SendError::Connect)?;
        let response = exchange(connection, request.map(full)).await;
        response.map_err(SendError::Exchange)
    }

    /// Returns a connection for one request.
    pub(super) async fn connect(&self) -> io::Result<Connection> {
        let spare = {
            let mut spares = self.spares.lock();
            spares.retain(Spare::is_fresh);
            (!spares.is_empty()).then(|| spares.remove(0))
        };
        if let Some(spare) = spare
            && let Ok(Ok(connection)) = spare.connection.await
        {
            return Ok(connection);
        }
        self.endpoint.connect().await
    }

    /// Starts to open connections for [`Self::connect`], until there are `count` of them.
    pub(super) fn open_spares(self: &Arc<Self>, count: usize) {
        let mut spares = self.spares.lock();
        spares.retain(Spare::is_fresh);
        while spares.len() < count {
            let pool = self.clone();
            let task = tokio::spawn(async move {
                // A login that fails, or that prompts for a password, must happen only once.
                if !matches!(pool.endpoint, Endpoint::Token(..)) {
                    pool.shared().await?;
                }
                pool.endpoint.connect().await
            });
            spares.push(Spare {
                connection: AbortOnDropHandle::new(task),
                started_at: Instant::now(),
            });
        }
    }

    /// Returns the shared connection, and whether it has already carried a response.
    async fn shared(&self) -> io::Result<(Arc<Shared>, bool)> {
        let asked_at = Instant::now();
        let mut state = self.state.lock().await;
        match &*state {
            State::Open(shared) if shared.is_refused() || shared.is_usable() => {
                return Ok((shared.clone(), shared.first_byte.get().is_some()));
            }
            State::Failed(at, kind, message) if *at > asked_at => {
                return Err(io::Error::new(*kind, message.clone()));
            }
            _ => {}
        }

        let opened = Shared::open(&self.endpoint).await;
        *state = match &opened {
            Ok(shared) => State::Open(shared.clone()),
            Err(error) => State::Failed(Instant::now(), error.kind(), error.to_string()),
        };
        Ok((opened?, false))
    }

    async fn discard(&self, failed: &Arc<Shared>) {
        let mut state = self.state.lock().await;
        if matches!(&*state, State::Open(shared) if Arc::ptr_eq(shared, failed)) {
            *state = State::Closed;
        }
    }
}

impl Shared {
    /// Does not wait for the daemon's settings, which would cost a round trip.
    async fn open(endpoint: &Endpoint) -> io::Result<Arc<Self>> {
        let first_byte = Arc::new(OnceLock::new());
        let recorded = first_byte.clone();
        let record = move |received: &[u8]| {
            if let Some(byte) = received.first() {
                recorded.get_or_init(|| *byte);
            }
        };
        let stream = InspectReader::new(endpoint.connect_watched().await?, record);

        let (sender, connection) = Builder::new(TokioExecutor::new())
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        // Connection errors are reported through the responses.
        tokio::spawn(connection);

        Ok(Arc::new(Self {
            sender,
            first_byte,
            answered_at: Mutex::new(Instant::now()),
        }))
    }

    fn is_usable(&self) -> bool {
        !self.sender.is_closed() && self.answered_at.lock().elapsed() < MAX_IDLE
    }

    /// Returns whether the daemon has answered with `HTTP/1.1`, as Docker 20.10 does. It has then
    /// executed no request. HTTP/2 starts with the length of a small frame, so with a zero.
    fn is_refused(&self) -> bool {
        self.first_byte.get() == Some(&b'H')
    }
}

impl Spare {
    fn is_fresh(&self) -> bool {
        self.started_at.elapsed() < MAX_IDLE
    }
}

fn head_size(request: &Request<Bytes>) -> usize {
    let headers = request.headers().iter();
    let sizes = headers.map(|(name, value)| name.as_str().len() + value.len());
    let target = request.uri().path_and_query();
    sizes.sum::<usize>() + target.map_or(0, |target| target.as_str().len())
}

/// HTTP/2 requires a scheme and a host.
fn absolute(uri: &Uri) -> Uri {
    let absolute = format!("http://{HOST}{uri}").parse();
    absolute.expect("a valid path stays valid after a host")
}

//! Authenticates the requests on a connection to `--api-addr`, and closes the connection when one of its tokens ends.
//!
//! Closing the connection ends every kind of stream: events, logs, builds and exec sessions.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use http::{HeaderMap, header};
use parking_lot::Mutex;
use shoal_engine::clock::now;
use shoal_manager::access::{self, Denial};
use shoal_types::object::Token;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Duration, sleep},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::auth::{Caller, Origin};
use crate::{
    server::error::{ApiError, ApiResult},
    swarm::{BoxDuplex, Membership},
    wire::AccessToken,
};

/// How often the tokens of an open connection are checked. Polling also notices a demotion and a change of the clock.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a follower waits for an unknown token, which the leader may have just created.
const REPLICATION_DELAY: Duration = Duration::from_millis(200);

pub(in crate::server) struct TokenClient {
    membership: Arc<dyn Membership>,
    /// The digests of the valid tokens that the connection has used.
    digests: Mutex<Vec<[u8; 32]>>,
    /// Whether `digests` has an entry.
    pub(in crate::server) authenticated: Arc<AtomicBool>,
    /// The connection, until it is closed. It is kept here because an exec without input or output never polls it.
    io: Mutex<Option<BoxDuplex>>,
    ended: CancellationToken,
}

impl TokenClient {
    /// Returns the client, and the stream on which it must be served.
    pub(in crate::server) fn open(
        membership: Arc<dyn Membership>,
        io: BoxDuplex,
    ) -> (Arc<Self>, BoxDuplex) {
        let client = Arc::new(Self {
            membership,
            digests: Mutex::default(),
            authenticated: Arc::default(),
            io: Mutex::new(Some(io)),
            ended: CancellationToken::new(),
        });
        let io = Revocable {
            wakes_reader: Box::pin(client.ended.clone().cancelled_owned()),
            wakes_writer: Box::pin(client.ended.clone().cancelled_owned()),
            client: client.clone(),
        };
        (client, Box::new(io))
    }

    pub(in crate::server) async fn authenticate(self: &Arc<Self>, headers: &HeaderMap) -> Caller {
        let found = async {
            let digest = bearer(headers)?.digest();
            if let Ok(token) = self.find(&digest) {
                return Ok(token);
            }
            sleep(REPLICATION_DELAY).await;
            self.find(&digest)
        };
        match found.await {
            Ok(token) => {
                self.watch(token.body.digest);
                Caller::with_token(&token)
            }
            Err(error) => Caller::unauthenticated(Origin::Client, error),
        }
    }

    fn find(&self, digest: &[u8; 32]) -> ApiResult<Arc<Token>> {
        // Until a restarted manager has replayed its log, its state may contain revoked tokens.
        let control = self
            .membership
            .control()
            .filter(shoal_manager::Control::is_caught_up);
        let control = control.ok_or_else(|| {
            ApiError::unavailable("this node cannot check tokens now: use another manager")
        })?;
        let state = control.local_state();
        Ok(access::authenticate(&state, digest, now())?)
    }

    fn watch(self: &Arc<Self>, digest: [u8; 32]) {
        let mut digests = self.digests.lock();
        if !self.authenticated.swap(true, Ordering::Relaxed) {
            tokio::spawn(end_with_tokens(Arc::downgrade(self)));
        }
        if !digests.contains(&digest) {
            digests.push(digest);
        }
    }
}

async fn end_with_tokens(client: Weak<TokenClient>) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(client) = client.upgrade() else {
            return;
        };
        let digests = client.digests.lock().clone();
        if digests.iter().any(|digest| client.find(digest).is_err()) {
            client.io.lock().take();
            client.ended.cancel();
            return;
        }
    }
}

fn bearer(headers: &HeaderMap) -> Result<AccessToken, Denial> {
    let value = headers.get(header::AUTHORIZATION).ok_or(Denial::NoToken)?;
    match value.to_str().unwrap_or_default().split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
            token.parse().map_err(|_| Denial::UnknownToken)
        }
        _ => Err(Denial::NoToken),
    }
}

type Ended = Pin<Box<WaitForCancellationFutureOwned>>;

/// A stream that fails once a token of its client has ended. Different tasks may read and write it.
struct Revocable {
    client: Arc<TokenClient>,
    wakes_reader: Ended,
    wakes_writer: Ended,
}

/// Calls `poll` with the client's connection, unless it has been closed.
fn poll_open<T>(
    client: &TokenClient,
    ended: &mut Ended,
    cx: &mut Context<'_>,
    poll: impl FnOnce(Pin<&mut BoxDuplex>, &mut Context<'_>) -> Poll<io::Result<T>>,
) -> Poll<io::Result<T>> {
    if let Some(io) = client.io.lock().as_mut() {
        let polled = poll(Pin::new(io), cx);
        if polled.is_ready() || ended.as_mut().poll(cx).is_pending() {
            return polled;
        }
    }
    let message = "the token has expired or been revoked";
    Poll::Ready(Err(io::Error::new(
        io::ErrorKind::ConnectionAborted,
        message,
    )))
}

impl AsyncRead for Revocable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        poll_open(&this.client, &mut this.wakes_reader, cx, |io, cx| {
            io.poll_read(cx, buf)
        })
    }
}

impl AsyncWrite for Revocable {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        poll_open(&this.client, &mut this.wakes_writer, cx, |io, cx| {
            io.poll_write(cx, buf)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        poll_open(&this.client, &mut this.wakes_writer, cx, |io, cx| {
            io.poll_flush(cx)
        })
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        poll_open(&this.client, &mut this.wakes_writer, cx, |io, cx| {
            io.poll_shutdown(cx)
        })
    }
}

impl Drop for Revocable {
    fn drop(&mut self) {
        self.client.io.lock().take();
    }
}

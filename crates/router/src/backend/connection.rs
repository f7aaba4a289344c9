//! A connection to a backend.

use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::BytesMut;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::either::Either;

use super::tls::{self, Stream};
use crate::failure::Failure;
use crate::limits::CONNECT_TIMEOUT;
use crate::routing::target::Target;
use crate::timer::Timer;

/// How long sent bytes may stay unacknowledged. A node that loses power sends no reset, and its
/// requests would otherwise wait for the whole response timeout.
const ACK_TIMEOUT_MS: u32 = 5000;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const SMALL_READ: usize = 4096;
const LARGE_READ: usize = 64 * 1024;

/// Sends small writes at once, and detects a vanished peer after 90 seconds of silence.
/// Accepted sockets inherit these options from their listener.
pub(crate) fn configure(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &60)?;
    setsockopt(socket, sockopt::TcpKeepInterval, &10)?;
    setsockopt(socket, sockopt::TcpKeepCount, &3)
}

/// Connects to a backend, with TLS if it needs that.
pub(crate) async fn connect(target: &Target, http2: bool) -> Result<Stream, Failure> {
    let socket = connect_tcp(target).await?;
    let Some(host) = &target.backend.tls else {
        return Ok(Either::Left(socket));
    };

    let result = timeout(HANDSHAKE_TIMEOUT, tls::handshake(socket, host, http2)).await;
    result.ok().and_then(Result::ok).ok_or(Failure::Handshake)
}

/// Starts the backend's backoff if it does not accept the connection.
async fn connect_tcp(target: &Target) -> Result<TcpStream, Failure> {
    let address = target.backend.address;
    let result = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    match result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())) {
        Ok(stream) => {
            let _ = configure(&stream);
            let _ = setsockopt(&stream, sockopt::TcpUserTimeout, &ACK_TIMEOUT_MS);
            target.record_success();
            Ok(stream)
        }
        Err(error) if is_local_error(&error) => Err(Failure::Overloaded),
        Err(error) => {
            let now = Instant::now();
            if target.backoff(now).is_none() {
                let backend = &target.backend.id;
                tracing::warn!(backend, %address, %error, "failed to connect to a backend");
            }
            target.record_failure(now);
            Err(Failure::Unreachable)
        }
    }
}

/// Returns whether this process has run out of descriptors, ports or memory.
pub fn is_local_error(error: &std::io::Error) -> bool {
    use nix::errno::Errno::{self, EADDRNOTAVAIL, EMFILE, ENFILE, ENOMEM};
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(EADDRNOTAVAIL | EMFILE | ENFILE | ENOMEM))
}

/// An HTTP/1.1 connection with its buffers, which all its requests reuse.
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) input: BytesMut,
    pub(crate) output: BytesMut,
    pub(crate) timer: Timer,
    /// The backend's [`Target::serial`].
    pub(crate) serial: u64,
    pub(crate) idle_since: Instant,
    /// The number of completed requests.
    pub(crate) responses: u64,
    /// Grows while reads fill the buffer.
    read_size: usize,
    ack_timeout: bool,
}

impl Connection {
    pub(crate) async fn open(target: &Target) -> Result<Box<Self>, Failure> {
        Ok(Box::new(Self {
            stream: connect(target, false).await?,
            input: BytesMut::new(),
            output: BytesMut::new(),
            timer: Timer::default(),
            serial: target.serial,
            idle_since: Instant::now(),
            responses: 0,
            read_size: SMALL_READ,
            ack_timeout: true,
        }))
    }

    /// Turns the acknowledgement timeout on or off. It also expires while a backend does not read,
    /// so it must be off for requests that can fill the backend's socket buffer.
    pub(crate) fn set_ack_timeout(&mut self, enabled: bool) {
        if std::mem::replace(&mut self.ack_timeout, enabled) != enabled {
            let timeout = if enabled { ACK_TIMEOUT_MS } else { 0 };
            let socket = match &self.stream {
                Either::Left(socket) => socket,
                Either::Right(tls) => tls.get_ref().0,
            };
            let _ = setsockopt(socket, sockopt::TcpUserTimeout, &timeout);
        }
    }

    /// Appends to `input`, and returns the number of bytes.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<std::io::Result<usize>> {
        if let Either::Left(socket) = &self.stream {
            ready!(socket.poll_read_ready(cx))?;
        }
        self.input.reserve(self.read_size);
        let stream = Pin::new(&mut self.stream);
        let count = match ready!(tokio_util::io::poll_read_buf(stream, cx, &mut self.input)) {
            // Many TLS servers close the socket without a `close_notify` alert.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
            result => result?,
        };
        if count >= self.read_size {
            self.read_size = (self.read_size * 4).min(LARGE_READ);
        }
        Poll::Ready(Ok(count))
    }

    /// Returns whether the backend has neither closed this idle connection nor written to it.
    /// This needs no system call unless the socket has become readable.
    pub(crate) fn is_usable(&mut self) -> bool {
        match &self.stream {
            Either::Left(socket) => {
                let result = socket.try_read(&mut [0]);
                result.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
            }
            Either::Right(tls) if tls.get_ref().1.wants_write() => false,
            Either::Right(_) => self
                .poll_read(&mut Context::from_waker(Waker::noop()))
                .is_pending(),
        }
    }

    /// Frees the buffers that a large body has grown.
    pub(crate) fn shrink(&mut self) {
        if self.read_size > SMALL_READ {
            self.read_size = SMALL_READ;
            self.input = BytesMut::new();
        }
        if self.output.try_reclaim(2 * SMALL_READ) {
            self.output = BytesMut::new();
        }
    }
}

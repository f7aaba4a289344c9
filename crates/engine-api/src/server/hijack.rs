//! Hijacked connections, which carry a container's input and output instead of HTTP.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;
use shoal_api_types::DetachKeys;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::upgrade::take_over;
use crate::{swarm::BoxDuplex, wire::LogStream};

/// The size of a read buffer.
pub(crate) const PIECE: usize = 64 << 10;

pub(crate) type Client = BoxDuplex;

/// How often a silent client's connection is checked.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// A client's connection, shared by the futures of one task.
#[derive(Clone)]
pub(crate) struct Shared(Arc<Mutex<Client>>);

impl Shared {
    pub(crate) fn new(client: Client) -> Self {
        Self(Arc::new(Mutex::new(client)))
    }

    /// Resolves when the client has closed its connection. End of input is not enough, because the client may have closed only
    /// that direction. An empty write fails only if both are closed.
    pub(crate) async fn closed(mut self) {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            if self.write(&[]).await.is_err() {
                return;
            }
        }
    }

    fn with<T>(&self, poll: impl FnOnce(Pin<&mut Client>) -> T) -> T {
        let mut client = self.0.lock();
        poll(Pin::new(&mut *client))
    }
}

impl AsyncRead for Shared {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with(|client| client.poll_read(context, buffer))
    }
}

impl AsyncWrite for Shared {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with(|client| client.poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|client| client.poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with(|client| client.poll_shutdown(context))
    }
}

/// Responds with 101 and passes the connection to `serve`. Returns `None` if the client did not request an upgrade.
pub(crate) fn hijack<F>(
    request: &mut Request<Body>,
    is_framed: bool,
    serve: impl FnOnce(Client) -> F + Send + 'static,
) -> Option<Response>
where
    F: Future<Output = ()> + Send + 'static,
{
    let protocol = request.headers().get(header::UPGRADE).cloned()?;
    let upgrade = request.extensions_mut().remove::<OnUpgrade>()?;
    tokio::spawn(async move {
        match upgrade.await {
            Ok(upgraded) => serve(take_over(upgraded).await).await,
            // The client disconnected before the response.
            Err(error) => tracing::debug!(%error, "failed to hijack an API connection"),
        }
    });
    let headers = HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, protocol),
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static(media_type(is_framed)),
        ),
    ]);
    Some((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

pub(crate) fn media_type(is_framed: bool) -> &'static str {
    if is_framed {
        "application/vnd.docker.multiplexed-stream"
    } else {
        "application/vnd.docker.raw-stream"
    }
}

/// Copies a client's input to a container until either side closes. Returns `true` if the client typed the detach keys.
pub(crate) async fn copy_input(
    mut client: impl AsyncRead + Unpin,
    mut input: impl AsyncWrite + Unpin,
    keys: &DetachKeys,
) -> bool {
    let mut buffer = vec![0; PIECE];
    let mut matched = 0;
    loop {
        let count = match client.read(&mut buffer).await {
            Ok(0) | Err(_) => return false,
            Ok(count) => count,
        };
        let (bytes, detached) = keys.filter(&buffer[..count], &mut matched);
        if input.write_all(&bytes).await.is_err() {
            return false;
        }
        if detached {
            return true;
        }
    }
}

/// Copies a container's output to a client, in chunks as large as a pipe's buffer.
pub(crate) async fn copy_output(
    mut output: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut buffer = vec![0; PIECE];
    loop {
        let count = output.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        client.write_all(&buffer[..count]).await?;
        client.flush().await?;
    }
}

/// Writes the output of two pipes as frames, without buffering.
pub(crate) async fn multiplex(
    mut stdout: Option<impl AsyncRead + Unpin>,
    mut stderr: Option<impl AsyncRead + Unpin>,
    mut client: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut out, mut err) = (vec![0; PIECE], vec![0; PIECE]);
    while stdout.is_some() || stderr.is_some() {
        // Cancel-safe: bytes are taken only by the read that returns them.
        let (stream, bytes) = tokio::select! {
            count = read(&mut stdout, &mut out) => (LogStream::Stdout, &out[..count?]),
            count = read(&mut stderr, &mut err) => (LogStream::Stderr, &err[..count?]),
        };
        match (stream, bytes) {
            (LogStream::Stdout, []) => stdout = None,
            (_, []) => stderr = None,
            _ => {
                client.write_all(&stream.frame(bytes)).await?;
                // TLS buffers the part of a record that the socket did not accept.
                client.flush().await?;
            }
        }
    }
    Ok(())
}

async fn read(from: &mut Option<impl AsyncRead + Unpin>, into: &mut [u8]) -> io::Result<usize> {
    match from {
        Some(from) => from.read(into).await,
        None => std::future::pending().await,
    }
}

//! A WebSocket or another upgraded connection.

use std::io;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::backend::connection::Connection;
use crate::client::transport::Transport;

/// Copies bytes in both directions. After one side has closed, the other has `grace` to finish.
pub(super) async fn run(client: Transport, backend: Box<Connection>, grace: Duration) {
    let Connection { stream, input, .. } = *backend;
    let early = input.to_vec();
    drop(input);
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (from_backend, mut to_backend) = tokio::io::split(stream);
    let mut from_backend = early.as_slice().chain(from_backend);
    let up = pin!(copy(&mut from_client, &mut to_backend));
    let down = pin!(copy(&mut from_backend, &mut to_client));
    let (Either::Left((_, other)) | Either::Right((_, other))) = select(up, down).await;
    let _ = tokio::time::timeout(grace, other).await;
}

async fn copy(
    from: &mut (dyn AsyncRead + Unpin),
    to: &mut (dyn AsyncWrite + Unpin),
) -> io::Result<()> {
    let _ = tokio::io::copy(from, to).await;
    to.shutdown().await
}

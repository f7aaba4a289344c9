//! Attaches to a container over a WebSocket, for browsers. Messages carry the raw streams, without Docker's frames.

use std::io;

use axum::{
    body::Body,
    extract::Path,
    response::{IntoResponse, Response},
};
use futures_util::{SinkExt, StreamExt, future};
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{Message, handshake::derive_accept_key, protocol::Role},
};

use super::streams::AttachSession;
use crate::server::{
    backend::Backend,
    error::{ApiError, ApiResult},
    hijack::PIECE,
    query::Query,
};

/// The size of a frame header: one byte for the stream, three of padding and four for the length.
const FRAME_HEAD: usize = 8;

pub(crate) async fn attach(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
    mut request: Request<Body>,
) -> ApiResult<Response> {
    let session = AttachSession::open(&backend, &id, &query).await?;
    let key = request.headers().get(header::SEC_WEBSOCKET_KEY);
    let accept = key.map(|key| derive_accept_key(key.as_bytes()));
    let accept = accept.and_then(|accept| HeaderValue::from_str(&accept).ok());
    let upgrade = request.extensions_mut().remove::<OnUpgrade>();
    let Some((accept, upgrade)) = accept.zip(upgrade) else {
        let message = "this route requires a WebSocket upgrade request";
        return Err(ApiError::bad_request(message));
    };
    tokio::spawn(async move {
        // The upgrade fails if the client disconnects before the response.
        if let Ok(upgraded) = upgrade.await {
            let socket = TokioIo::new(upgraded);
            let socket = WebSocketStream::from_raw_socket(socket, Role::Server, None).await;
            let is_framed = session.is_framed;
            let (here, there) = tokio::io::duplex(PIECE);
            future::join(
                session.serve(Box::new(there)),
                relay(socket, here, is_framed),
            )
            .await;
        }
    });
    let headers = HeaderMap::from_iter([
        (header::CONNECTION, HeaderValue::from_static("Upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accept),
    ]);
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Copies in both directions until the container exits or the client disconnects.
async fn relay(
    socket: WebSocketStream<impl AsyncRead + AsyncWrite + Unpin>,
    container: impl AsyncRead + AsyncWrite,
    is_framed: bool,
) {
    let (mut output, mut input) = tokio::io::split(container);
    let (mut to_client, mut from_client) = socket.split();
    let incoming = async {
        while let Some(Ok(message)) = from_client.next().await {
            if (message.is_binary() || message.is_text())
                && input.write_all(&message.into_data()).await.is_err()
            {
                break;
            }
        }
        let _ = input.shutdown().await;
    };
    let outgoing = async {
        let mut buffer = vec![0; PIECE];
        while let Ok(count @ 1..) = next(&mut output, &mut buffer, is_framed).await {
            let message = Message::binary(buffer[..count].to_vec());
            if to_client.send(message).await.is_err() {
                return;
            }
        }
        let _ = to_client.close().await;
    };
    tokio::select! {
        () = incoming => {}
        () = outgoing => {}
    }
}

/// Reads the next chunk of output. Returns 0 at the end.
async fn next(
    output: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
    is_framed: bool,
) -> io::Result<usize> {
    if !is_framed {
        return output.read(buffer).await;
    }
    loop {
        let mut head = [0; FRAME_HEAD];
        output.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([head[4], head[5], head[6], head[7]]) as usize;
        if buffer.len() < length {
            buffer.resize(length, 0);
        }
        output.read_exact(&mut buffer[..length]).await?;
        if length > 0 {
            return Ok(length);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn container_output_sent_over_a_websocket_has_no_stream_headers() {
        let frames = [
            &[1, 0, 0, 0, 0, 0, 0, 2][..],
            b"ab",
            &[2, 0, 0, 0, 0, 0, 0, 1],
            b"c",
        ];
        let frames = frames.concat();
        let (mut output, mut buffer) = (&frames[..], vec![0; 1]);
        let mut all = Vec::new();
        while let Ok(count @ 1..) = next(&mut output, &mut buffer, true).await {
            all.push(buffer[..count].to_vec());
        }
        assert_eq!(all, [&b"ab"[..], b"c"]);
    }
}

//! One client connection, and the deadline that it is always under.
//!
//! hyper has no timeout for a handshake, an idle connection, an HTTP/2 request head or a client
//! that stops reading. This module derives one deadline from the connection's state instead.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::local::{Local, Session};
use super::{forward, http2, tunnel};
use crate::client::body::RequestBody;
use crate::client::registry::{Client, OpenRequest, Stall};
use crate::client::transport::Transport;
use crate::limits::{HEAD_SIZE, LINGER};
use crate::timer::Timer;

/// Serves a connection until it ends or is evicted.
pub(super) async fn serve(local: Rc<Local>, socket: TcpStream, peer: IpAddr, tls: bool) {
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let Some(registration) = local.clients.register(peer, waker) else {
        return;
    };
    let client = &registration.client;
    let mut work = pin!(async {
        let trusted = local.snapshot().trusts(peer);
        let open = Transport::open(socket, client, trusted, tls.then_some(&local.tls));
        let Ok(Some((transport, is_http2))) = timeout(local.limits().head, open).await else {
            return;
        };
        let session = Rc::new(Session {
            local: local.clone(),
            client: client.clone(),
            peer: client.address.get().to_string(),
            tls,
            tunnel: Cell::new(None),
        });
        if is_http2 {
            Box::pin(http2::serve(session, transport)).await;
        } else {
            Box::pin(serve_http1(session, transport)).await;
        }
    });
    poll_fn(|cx| {
        if client.evicted.get() {
            return Poll::Ready(());
        }
        work.as_mut().poll(cx)
    })
    .await;
}

async fn serve_http1(session: Rc<Session>, mut transport: Transport) {
    transport.recorder = Some(session.client.clone());
    let service = service_fn(|request: http::Request<Incoming>| {
        // The request opens before hyper reads on, so that its body never counts as a head.
        let open = OpenRequest::new(&session.client);
        let (parts, body) = request.into_parts();
        forward::handle(session.clone(), open, parts, RequestBody::Http1(body))
            .map(Ok::<_, Infallible>)
    });
    let mut connection = http1::Builder::new()
        .header_read_timeout(None)
        .max_header_size(HEAD_SIZE)
        .max_buf_size(HEAD_SIZE)
        .serve_connection(TokioIo::new(transport), service);
    let ended = drive(&session, false, &mut |cx, close| {
        if close {
            Pin::new(&mut connection).graceful_shutdown();
        }
        Pin::new(&mut connection).poll(cx).map(drop)
    })
    .await;
    if !ended {
        return;
    }
    let (mut transport, unread) = {
        let parts = connection.into_parts();
        (parts.io.into_inner(), parts.read_buf)
    };
    transport.recorder = None;
    if let Some((backend, _in_use)) = session.tunnel.take() {
        let _open = OpenRequest::new(&session.client);
        transport.unread = [&unread[..], &transport.unread].concat()[..].into();
        drop(unread);
        Box::pin(tunnel::run(
            transport,
            backend,
            session.local.limits().stall,
        ))
        .await;
    } else {
        let linger = async {
            let _ = transport.shutdown().await;
            let mut discarded = Vec::with_capacity(8192);
            while let Ok(1..) = transport.read_buf(&mut discarded).await {
                discarded.clear();
            }
        };
        let _ = timeout(LINGER, linger).await;
    }
}

/// Polls a connection until it ends, and returns `false` if it misses its deadline instead.
/// The second argument of `poll` asks for a graceful close.
pub(super) async fn drive(
    session: &Session,
    is_http2: bool,
    poll: &mut dyn FnMut(&mut Context<'_>, bool) -> Poll<()>,
) -> bool {
    let Session { local, client, .. } = session;
    let limits = local.limits();
    let (mut timer, mut stall) = (Timer::default(), None);
    let (mut closing_since, mut idle_expired) = (None, false);
    poll_fn(|cx| {
        loop {
            // An HTTP/1 client could be sending a request, so its next response announces the close.
            let wants_close = idle_expired || (is_http2 && local.shutting_down.get());
            let close = wants_close && closing_since.is_none();
            if close {
                closing_since = Some(Instant::now());
            }
            if poll(cx, close).is_ready() {
                return Poll::Ready(true);
            }
            if !is_http2 {
                track_stall(client, &mut stall);
            }
            let active_at = client.active_at.get();
            let (deadline, is_idle) = if client.requests.get() > 0 {
                let Some(stall) = &stall else {
                    return Poll::Pending;
                };
                (stall.last_read() + session.pause(), false)
            } else if client.unsent.get() > 0 {
                (
                    active_at.max(client.written_at.get()) + session.pause(),
                    false,
                )
            } else if !client.used.get() {
                (active_at + limits.head, false)
            } else if let Some(since) = closing_since {
                (
                    since.max(active_at).max(client.written_at.get()) + limits.stall,
                    false,
                )
            } else if !client.head.borrow().is_empty() {
                (client.head_started.get() + limits.head, false)
            } else if local.shutting_down.get() {
                (active_at + limits.shutdown_idle, true)
            } else {
                (active_at + limits.idle, true)
            };
            if !timer.expired(cx, deadline) {
                return Poll::Pending;
            }
            if !is_idle {
                return Poll::Ready(false);
            }
            idle_expired = true;
        }
    })
    .await
}

/// Updates `stall` after the task that sends a response has yielded.
pub(super) fn track_stall(client: &Rc<Client>, stall: &mut Option<Stall>) {
    if let Some(returned_frame) = client.returned_frame.take() {
        *stall = returned_frame.then(|| Stall::new(client));
    }
}

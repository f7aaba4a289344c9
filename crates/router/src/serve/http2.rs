//! An HTTP/2 client connection and its streams.
//!
//! It uses `h2` directly, because hyper cannot resize windows within a memory budget.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use h2::server::{Builder, SendResponse};
use h2::{Reason, RecvStream, SendStream};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, Response};
use http_body::{Body, Frame};
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::connection::{drive, track_stall};
use super::forward;
use super::local::Session;
use super::response::ResponseBody;
use crate::client::body::RequestBody;
use crate::client::query::Frames;
use crate::client::registry::{OpenRequest, Unsent};
use crate::client::transport::Transport;
use crate::client::window::{INITIAL, Window};
use crate::limits::{HEAD_SIZE, STREAMS};
use crate::timer::Timer;

pub(super) async fn serve(session: Rc<Session>, mut transport: Transport) {
    let Session { local, client, .. } = &*session;
    transport.frames = Some(Frames::default());
    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS)
        .max_header_list_size(u32::try_from(HEAD_SIZE).unwrap_or(u32::MAX))
        .initial_window_size(INITIAL)
        .initial_connection_window_size(2 * INITIAL)
        .max_send_buffer_size(64 * 1024)
        .handshake::<_, Unsent>(transport);
    let Ok(Ok(mut connection)) = timeout(local.limits().head, handshake).await else {
        return;
    };

    let mut window = Window::new(&local.shared.windows, Instant::now());
    let mut announced = INITIAL;
    drive(&session, true, &mut |cx, close| {
        if let bytes @ 1.. = client.uploaded.take() {
            window.record(bytes, Instant::now());
        }
        // A new size is refused until the client has acknowledged the previous one.
        if window.size() > announced && connection.set_initial_window_size(window.size()).is_ok() {
            announced = window.size();
            connection.set_target_window_size(announced + INITIAL);
        }
        if close || window.is_wasted(Instant::now) {
            connection.graceful_shutdown();
        }

        while let Some(Ok((request, respond))) = ready!(connection.poll_accept(cx)) {
            let stream = Box::pin(answer(session.clone(), request, respond));
            spawn_local(run_stream(session.clone(), stream));
        }
        Poll::Ready(())
    })
    .await;
}

/// Runs a stream, and resets it if its client stops reading.
async fn run_stream(session: Rc<Session>, mut stream: Pin<Box<impl Future>>) {
    let client = &session.client;
    let (mut timer, mut stall) = (Timer::default(), None);
    poll_fn(|cx| {
        client.returned_frame.set(None);
        if stream.as_mut().poll(cx).is_ready() {
            return Poll::Ready(());
        }
        track_stall(client, &mut stall);
        match &stall {
            Some(stall) if timer.expired(cx, stall.last_read() + session.pause()) => {
                Poll::Ready(())
            }
            _ => Poll::Pending,
        }
    })
    .await;

    drop(stream);
    if client.requests.get() == 0 {
        // The connection's idle timeout starts now.
        client.waker.wake_by_ref();
    }
}

/// Answers one request. Returns `None` if the stream ends early.
async fn answer(
    session: Rc<Session>,
    request: Request<RecvStream>,
    mut respond: SendResponse<Unsent>,
) -> Option<()> {
    let client = &session.client;
    let (parts, stream) = request.into_parts();
    if !stream.is_end_stream() {
        client.reserve_buffers(2 * INITIAL as usize / (128 * 1024));
    }
    let length = parts.headers.get(header::CONTENT_LENGTH);
    let length = length.and_then(|value| value.to_str().ok()?.parse().ok());
    let body = RequestBody::Http2 {
        stream,
        length,
        client: client.clone(),
    };

    let (mut parts, mut body) = {
        let mut response = pin!(forward::handle(
            session.clone(),
            OpenRequest::new(client),
            parts,
            body
        ));
        let response = poll_fn(|cx| match response.as_mut().poll(cx) {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending => respond.poll_reset(cx).map(|_| None),
        });
        response.await?.into_parts()
    };

    complete_headers(&mut parts.headers, &body);
    let mut is_last = body.is_end_stream();
    let mut output = respond
        .send_response(Response::from_parts(parts, ()), is_last)
        .ok()?;
    while !is_last {
        let frame = poll_fn(|cx| poll_frame(cx, &mut body, &mut output)).await;
        is_last = body.is_end_stream();
        let data = match frame.ok()?.map(Frame::into_data) {
            Some(Ok(data)) => data,
            Some(Err(frame)) => return output.send_trailers(frame.into_trailers().ok()?).ok(),
            None => {
                return output
                    .send_data(Unsent::new(client, Bytes::new()), true)
                    .ok();
            }
        };

        // `send_data` buffers without a limit, so the client must have room for the first byte.
        if data.has_remaining() {
            output.reserve_capacity(1);
            while output.capacity() == 0 {
                poll_fn(|cx| output.poll_capacity(cx)).await?.ok()?;
            }
        }
        output.send_data(data, is_last).ok()?;
    }
    Some(())
}

/// Returns the next frame of `body`, or an error after either side has reset the stream.
fn poll_frame(
    cx: &mut Context<'_>,
    body: &mut ResponseBody,
    output: &mut SendStream<Unsent>,
) -> Poll<Result<Option<Frame<Unsent>>, ()>> {
    if output.poll_reset(cx).is_ready() {
        return Poll::Ready(Err(()));
    }

    let frame = ready!(Pin::new(body).poll_frame(cx)).transpose();
    Poll::Ready(frame.map_err(|_| output.send_reset(Reason::INTERNAL_ERROR)))
}

fn complete_headers(headers: &mut HeaderMap, body: &ResponseBody) {
    // The backend's other connection headers were removed when its response was parsed.
    headers.remove(header::TE);
    if let Some(length @ 1..) = body.size_hint().exact() {
        headers
            .entry(header::CONTENT_LENGTH)
            .or_insert_with(|| length.into());
    }
    if !headers.contains_key(header::DATE)
        && let Ok(date) = DateTimePrinter::new().timestamp_to_rfc9110_string(&Timestamp::now())
        && let Ok(date) = HeaderValue::try_from(date)
    {
        headers.insert(header::DATE, date);
    }
}

//! Requests to backends that speak HTTP/2.

use std::cell::RefCell;
use std::error::Error;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use foldhash::HashMap;
use http::header::{HeaderName, HeaderValue, TE};
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::sync::Mutex;
use tokio::task::spawn_local;
use tokio::time::Instant;

use super::connection::connect;
use super::pool::IDLE_TIMEOUT;
use super::tls::Stream;
use crate::client::request::Outgoing;
use crate::client::upload::{Reader, Upload};
use crate::failure::Failure;
use crate::limits::{HEAD_SIZE, STREAMS};
use crate::routing::target::Target;
use crate::timer::Timer;

const STREAM_WINDOW: u32 = 128 * 1024;

/// A connection. Each open stream holds one reference, and the pool holds another.
pub(crate) type Channel = Rc<SendRequest<Reader>>;

#[derive(Clone)]
struct Executor;

impl<F: Future<Output = ()> + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, future: F) {
        spawn_local(Box::pin(future) as Pin<Box<dyn Future<Output = ()>>>);
    }
}

/// The connections to one backend, each with the time of its last request.
type Channels = Rc<Mutex<Vec<(Channel, Instant)>>>;

/// The HTTP/2 connections of one thread, by backend.
#[derive(Default)]
pub(crate) struct Pool(RefCell<HashMap<u64, Channels>>);

impl Pool {
    /// Returns a connection with room for a stream. Concurrent requests share one new connection.
    pub(crate) async fn channel(&self, target: &Target) -> Result<Channel, Failure> {
        let channels = self
            .0
            .borrow_mut()
            .entry(target.serial)
            .or_default()
            .clone();
        let mut channels = channels.lock().await;
        let now = Instant::now();
        channels.retain(|(channel, _)| !channel.is_closed());
        for (channel, used_at) in channels.iter_mut() {
            if Rc::strong_count(channel) <= STREAMS as usize {
                *used_at = now;
                return Ok(channel.clone());
            }
        }
        if target.backoff(now).is_some() {
            return Err(Failure::Unreachable);
        }
        let sender = handshake(connect(target, true).await?)
            .await
            .or(Err(Failure::Unreachable))?;
        let channel = Rc::new(sender);
        channels.push((channel.clone(), now));
        Ok(channel)
    }

    /// Opens no more streams on `channel`. Its open streams continue.
    pub(crate) async fn retire(&self, target: &Target, channel: &Channel) {
        let channels = self.0.borrow().get(&target.serial).cloned();
        if let Some(channels) = channels {
            channels
                .lock()
                .await
                .retain(|(other, _)| !Rc::ptr_eq(other, channel));
        }
    }

    /// Closes the connections that have been unused for too long.
    pub(crate) fn prune(&self, now: Instant) {
        self.0.borrow_mut().retain(|_, channels| {
            let Ok(mut channels) = channels.try_lock() else {
                return true;
            };
            channels.retain(|(channel, used_at)| {
                Rc::strong_count(channel) > 1 || now < *used_at + IDLE_TIMEOUT
            });
            !channels.is_empty()
        });
    }
}

/// Starts an HTTP/2 connection as a local task.
pub(crate) async fn handshake(stream: Stream) -> hyper::Result<SendRequest<Reader>> {
    // The connection's window covers all streams, so a slow client blocks only its own stream.
    let (sender, connection) = Builder::new(Executor)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(STREAM_WINDOW * STREAMS * 2)
        .max_send_buf_size(64 * 1024)
        .max_header_list_size(u32::try_from(HEAD_SIZE).unwrap_or(u32::MAX))
        .handshake(TokioIo::new(stream))
        .await?;
    hyper::rt::Executor::execute(&Executor, async { drop(connection.await) });
    Ok(sender)
}

/// Sends a request and waits for the response head.
pub(crate) async fn send(
    channel: &Channel,
    tls: bool,
    outgoing: &Outgoing<'_>,
    body: Reader,
    upload: &Upload,
    timeout: Duration,
) -> Result<Response<Incoming>, Failure> {
    let parts = &outgoing.head.parts;
    let scheme = if tls { "https://" } else { "http://" };
    let mut uri = [scheme, outgoing.authority, outgoing.path].concat();
    if let Some(query) = parts.uri.query() {
        uri.extend(["?", query]);
    }
    let mut request = Request::new(body);
    *request.method_mut() = parts.method.clone();
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = uri.try_into().or(Err(Failure::Path))?;
    let headers = request.headers_mut();
    outgoing.headers(&mut |name, value| {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::from_bytes(value))
        {
            headers.append(name, value);
        }
    });
    if outgoing.head.accepts_trailers() {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    let mut response = pin!(SendRequest::clone(channel).try_send_request(request));
    let (start, mut timer) = (Instant::now(), Timer::default());
    poll_fn(|cx| match response.as_mut().poll(cx) {
        Poll::Ready(result) => Poll::Ready(result.map_err(|mut error| {
            let unsent = error.take_message().is_some() || is_unprocessed(error.error());
            let unsent = unsent.then_some(Failure::Unreachable);
            upload.failure().or(unsent).unwrap_or(Failure::Unanswered)
        })),
        Poll::Pending if timer.expired(cx, upload.response_due_from(start) + timeout) => {
            Poll::Ready(Err(Failure::Timeout))
        }
        Poll::Pending => Poll::Pending,
    })
    .await
}

/// Returns whether the backend guarantees that it has not processed the request (RFC 9113, section 8.7).
fn is_unprocessed(error: &hyper::Error) -> bool {
    let cause = error
        .source()
        .and_then(|cause| cause.downcast_ref::<h2::Error>());
    cause
        .filter(|cause| cause.is_remote())
        .is_some_and(|cause| match cause.reason() {
            Some(h2::Reason::NO_ERROR) => cause.is_go_away(),
            Some(h2::Reason::REFUSED_STREAM) => cause.is_reset(),
            _ => false,
        })
}

//! One request and response on an HTTP/1.1 connection to a backend.
//!
//! The exchange runs in the task that serves the client. hyper's client would add a task and
//! three channels to each request.

use std::fmt::Write;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{AUTHORIZATION, CONTENT_LENGTH};
use http::{HeaderMap, Method, StatusCode};
use http_body::{Body, Frame};
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::connection::Connection;
use super::framing::{self, Decoder};
use super::pool::Pool;
use crate::client::request::{Outgoing, starts_with};
use crate::client::upload::{Reader, Upload};
use crate::failure::Failure;

/// No more of the request body is read while this many bytes wait to be written.
const WRITE_BUFFER: usize = 16 * 1024;

pub(crate) struct Exchange {
    /// `None` after the response has ended.
    connection: Option<Box<Connection>>,
    pool: Rc<Pool>,
    /// The rest of the request body.
    body: Option<Reader>,
    chunked: bool,
    head_request: bool,
    upgrade: bool,
    reusable: bool,
    pub(crate) decoder: Decoder,
}

impl Exchange {
    /// Encodes the request head. The framing headers describe the bytes that will be sent,
    /// and are never copied from the client.
    pub(crate) fn new(
        mut connection: Box<Connection>,
        pool: Rc<Pool>,
        request: &Outgoing<'_>,
        body: Reader,
        keep_alive: bool,
    ) -> Self {
        let parts = &request.head.parts;
        let output = &mut connection.output;
        for text in [parts.method.as_str(), " ", request.path] {
            output.extend_from_slice(text.as_bytes());
        }
        if let Some(query) = parts.uri.query() {
            output.extend_from_slice(b"?");
            output.extend_from_slice(query.as_bytes());
        }
        output.extend_from_slice(b" HTTP/1.1\r\n");
        let first_header = output.len();
        put_header(output, "host", request.authority.as_bytes());
        request.headers(&mut |name, value| put_header(output, name, value));
        let length = body.length();
        let has_body = length != Some(0);
        let head_request = parts.method == Method::HEAD;
        let expects_body = !parts.method.is_safe() && parts.method != Method::DELETE;
        match length {
            None => put_header(output, "transfer-encoding", b"chunked"),
            Some(0) if !expects_body && !parts.headers.contains_key(CONTENT_LENGTH) => {}
            Some(length) => drop(write!(output, "content-length: {length}\r\n")),
        }
        let upgrade = request.head.upgrade().filter(|_| !has_body);
        // These schemes authenticate the connection, which another client must not inherit.
        let credentials = parts.headers.get(AUTHORIZATION);
        let private = starts_with(credentials, "ntlm") || starts_with(credentials, "negotiate");
        // A server that ignores the body of a GET would read it as the next request.
        let reusable = keep_alive && !private && (expects_body || !has_body);
        if let Some(protocol) = upgrade {
            put_header(output, "connection", b"Upgrade");
            put_header(output, "upgrade", protocol.as_bytes());
            capitalize_names(&mut output[first_header..]);
        } else if !reusable {
            put_header(output, "connection", b"close");
        }
        output.extend_from_slice(b"\r\n");
        let is_small = length.is_some_and(|length| length <= WRITE_BUFFER as u64);
        connection.set_ack_timeout(is_small && upgrade.is_none());
        Self {
            connection: Some(connection),
            pool,
            body: has_body.then_some(body),
            chunked: length.is_none(),
            head_request,
            upgrade: upgrade.is_some(),
            reusable,
            decoder: Decoder::Done,
        }
    }

    /// Sends the request and waits for the final response head, skipping informational ones.
    pub(crate) async fn response(
        &mut self,
        upload: &Upload,
        start: Instant,
        timeout: Duration,
    ) -> Result<(StatusCode, HeaderMap), Failure> {
        let mut closed = Failure::Unanswered;
        poll_fn(|cx| {
            self.send(cx)?;
            let connection = self.connection.as_mut().ok_or(closed)?;
            loop {
                if !connection.input.is_empty() {
                    closed = Failure::BadResponse;
                    if let Some(head) =
                        framing::parse_head(&mut connection.input, self.head_request)?
                    {
                        match head.status.as_u16() {
                            101 if !self.upgrade => return Poll::Ready(Err(closed)),
                            100 | 102..200 => continue,
                            _ => {}
                        }
                        self.reusable &= head.keep_alive;
                        self.decoder = head.body;
                        if head.status != StatusCode::SWITCHING_PROTOCOLS {
                            self.release_if_done();
                        }
                        return Poll::Ready(Ok((head.status, head.headers)));
                    }
                }
                match connection.poll_read(cx) {
                    Poll::Ready(Ok(1..)) => {}
                    Poll::Ready(_) => return Poll::Ready(Err(closed)),
                    Poll::Pending => break,
                }
            }
            let deadline = upload.response_due_from(start) + timeout;
            if connection.timer.expired(cx, deadline) {
                return Poll::Ready(Err(Failure::Timeout));
            }
            Poll::Pending
        })
        .await
    }

    /// Writes as much of the request as is possible without waiting.
    fn send(&mut self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let Some(connection) = &mut self.connection else {
            return Ok(());
        };
        let Connection { stream, output, .. } = &mut **connection;
        loop {
            while output.len() < WRITE_BUFFER
                && let Some(body) = &mut self.body
                && let Poll::Ready(data) = body.poll_data(cx)?
            {
                match &data {
                    Some(data) if self.chunked && !data.is_empty() => {
                        let _ = write!(output, "{:x}\r\n", data.len());
                        output.extend_from_slice(data);
                        output.extend_from_slice(b"\r\n");
                    }
                    Some(data) => output.extend_from_slice(data),
                    None => {}
                }
                if data.is_none() || body.is_end_stream() {
                    self.body = None;
                    if self.chunked {
                        output.extend_from_slice(b"0\r\n\r\n");
                    }
                }
            }
            if output.is_empty() {
                // TLS has its own buffer. After an error, the next read fails too.
                let _ = Pin::new(&mut *stream).poll_flush(cx);
                return Ok(());
            }
            match Pin::new(&mut *stream).poll_write(cx, output) {
                Poll::Ready(Ok(count @ 1..)) => output.advance(count),
                // The backend may have sent a response before it closed the connection.
                Poll::Ready(_) => {
                    (self.body, self.reusable) = (None, false);
                    output.clear();
                }
                Poll::Pending => return Ok(()),
            }
        }
    }

    /// Returns the next frame of the response body, and continues to send the request body.
    pub(crate) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Frame<Bytes>>, Failure>> {
        self.send(cx)?;
        while let Some(connection) = &mut self.connection {
            let frame = self.decoder.decode(&mut connection.input)?;
            if frame.is_some() || self.decoder == Decoder::Done {
                self.release_if_done();
                return Poll::Ready(Ok(frame));
            }
            match ready!(connection.poll_read(cx)) {
                Ok(1..) => {}
                Ok(0) if self.decoder == Decoder::UntilClose => self.decoder = Decoder::Done,
                _ => return Poll::Ready(Err(Failure::BadResponse)),
            }
        }
        Poll::Ready(Ok(None))
    }

    /// At the end of the response, returns the connection to the pool if both directions ended
    /// exactly at a message boundary, and closes it otherwise.
    fn release_if_done(&mut self) {
        if self.decoder == Decoder::Done
            && let Some(connection) = self.connection.take()
            && self.reusable
            && self.body.is_none()
            && connection.output.is_empty()
            && connection.input.is_empty()
        {
            self.pool.put(connection);
        }
    }

    /// Returns the connection after a 101 response.
    pub(crate) fn into_tunnel(self) -> Option<Box<Connection>> {
        self.connection
    }
}

/// Spells the names in header lines as RFC 6455 does. Some WebSocket servers accept nothing else.
fn capitalize_names(lines: &mut [u8]) {
    for line in lines.split_mut(|&byte| byte == b'\n') {
        let end = line.iter().position(|&byte| byte == b':').unwrap_or(0);
        for word in line[..end].split_mut(|&byte| byte == b'-') {
            if *word == *b"websocket" {
                word.copy_from_slice(b"WebSocket");
            } else if let Some(first) = word.first_mut() {
                first.make_ascii_uppercase();
            }
        }
    }
}

fn put_header(output: &mut BytesMut, name: &str, value: &[u8]) {
    output.extend_from_slice(name.as_bytes());
    output.extend_from_slice(b": ");
    output.extend_from_slice(value);
    output.extend_from_slice(b"\r\n");
}

//! gRPC over HTTP/2, both ends of it: messages with their lengths before them, and a status at the end
//! (grpc/grpc:doc/PROTOCOL-HTTP2.md).

use std::convert::Infallible;

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http2::SendRequest,
};
use prost::Message;
use shoal_types::text::without_error_numbers;
use tokio::sync::mpsc;

use super::messages::RpcStatus;

pub type Body = UnsyncBoxBody<Bytes, Infallible>;

/// What may be on its way to us by one call.
pub const STREAM_WINDOW: u32 = 4 << 20;
/// The same by all calls of a connection. Against peers who send nothing but tiny frames, h2 ends a connection on which too many
/// of them wait to be read: as many as this would hold. A context of thousands of small files comes as such frames.
pub const CONNECTION_WINDOW: u32 = 1 << 30;
/// Before each message: whether it is compressed, and its length.
const PREFIX: usize = 5;
/// The largest message that is taken.
const MESSAGE_MAX: usize = 16 << 20;
const KIND: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");
/// Messages that wait to be sent.
const WAITING: usize = 16;

/// Why a call failed, with gRPC's code.
#[derive(Debug, Clone, PartialEq)]
pub struct Status {
    pub code: i32,
    pub message: String,
    /// A whole [`RpcStatus`], for clients that read it.
    pub details: Option<Vec<u8>>,
}

impl Status {
    pub const CANCELLED: i32 = 1;
    pub const UNKNOWN: i32 = 2;
    pub const INVALID: i32 = 3;
    pub const NOT_FOUND: i32 = 5;
    pub const UNIMPLEMENTED: i32 = 12;
    pub const UNAVAILABLE: i32 = 14;

    pub fn new(code: i32, message: impl Into<String>) -> Self {
        Self {
            code,
            message: without_error_numbers(&message.into()),
            details: None,
        }
    }

    fn trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::from_iter([(STATUS, HeaderValue::from(self.code))]);
        if let Ok(message) = HeaderValue::from_str(&escape(&self.message)) {
            trailers.insert(MESSAGE, message);
        }
        let details = self
            .details
            .as_ref()
            .map(|d| BASE64_STANDARD_NO_PAD.encode(d));
        if let Some(Ok(details)) = details.map(HeaderValue::try_from) {
            trailers.insert(DETAILS, details);
        }
        trailers
    }

    /// `None`: these headers say nothing, or that all is well.
    fn of(headers: &HeaderMap) -> Option<Self> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        let code = text(STATUS)?.parse().unwrap_or(Self::UNKNOWN);
        let message = unescape(text(MESSAGE).unwrap_or_default());
        let details = text(DETAILS).map(|text| text.trim_end_matches('='));
        let details = details.and_then(|text| BASE64_STANDARD_NO_PAD.decode(text).ok());
        (code != 0).then(|| Self {
            details,
            ..Self::new(code, message)
        })
    }
}

impl From<RpcStatus> for Status {
    fn from(status: RpcStatus) -> Self {
        Self {
            code: status.code,
            message: status.message.clone(),
            details: Some(status.encode_to_vec()),
        }
    }
}

/// Percent signs before what a header cannot hold.
fn escape(text: &str) -> String {
    use std::fmt::Write as _;
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if matches!(byte, b' '..=b'~') && byte != b'%' {
            out.push(char::from(byte));
        } else {
            let _ = write!(out, "%{byte:02X}");
        }
    }
    out
}

pub(crate) fn unescape(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let code = bytes.get(at + 1..at + 3).filter(|_| bytes[at] == b'%');
        let code = code.and_then(|code| std::str::from_utf8(code).ok());
        if let Some(byte) = code.and_then(|code| u8::from_str_radix(code, 16).ok()) {
            out.push(byte);
            at += 3;
        } else {
            out.push(bytes[at]);
            at += 1;
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

/// A message with its prefix.
pub fn encode(message: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    append(message, &mut out);
    out.freeze()
}

/// Adds a message to others that are sent together: a frame of HTTP/2 costs more than a small message does.
pub fn append(message: &impl Message, out: &mut BytesMut) {
    let length = message.encoded_len();
    out.reserve(PREFIX + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("messages are small"));
    message.encode(out).expect("the buffer grows");
}

/// The messages of a body.
pub struct Messages {
    body: Source,
    buffer: BytesMut,
    is_over: bool,
}

enum Source {
    /// The other end answers when it has something to say, which may be after it has heard all.
    Coming(BoxFuture<'static, hyper::Result<Response<Incoming>>>),
    Here(Incoming),
}

impl Messages {
    pub fn new(body: Incoming) -> Self {
        Self::of(Source::Here(body))
    }

    fn of(body: Source) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            is_over: false,
        }
    }

    async fn frame(&mut self) -> Result<Option<Frame<Bytes>>, Status> {
        let lost = |error: hyper::Error| {
            Status::new(Status::UNAVAILABLE, format!("the client has gone: {error}"))
        };
        if let Source::Coming(response) = &mut self.body {
            let response = response.await.map_err(lost)?;
            let status = Status::of(response.headers());
            self.body = Source::Here(response.into_body());
            if let Some(status) = status {
                return Err(status);
            }
        }
        match &mut self.body {
            Source::Here(body) => body.frame().await.transpose().map_err(lost),
            Source::Coming(_) => unreachable!("it has come"),
        }
    }

    /// `None` after the last one. Cancel-safe: what was read stays in the buffer.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(message) = self.cut()? {
                let decoded = M::decode(message);
                let decoded = decoded.map_err(|e| Status::new(Status::INVALID, e.to_string()));
                return decoded.map(Some);
            }
            if self.is_over {
                return Ok(None);
            }
            match self.frame().await? {
                None => self.is_over = true,
                Some(frame) => match frame.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        if let Some(status) = Status::of(&trailers) {
                            return Err(status);
                        }
                    }
                },
            }
        }
    }

    fn cut(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(prefix) = self.buffer.get(..PREFIX) else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if prefix[0] != 0 {
            let text = "compressed messages are not understood";
            return Err(Status::new(Status::UNIMPLEMENTED, text));
        }
        if length > MESSAGE_MAX {
            let text = format!("a message of {length} bytes is too large");
            return Err(Status::new(Status::INVALID, text));
        }
        if self.buffer.len() < PREFIX + length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }

    /// Of a call that takes one.
    pub async fn one<M: Message + Default>(mut self) -> Result<M, Status> {
        Ok(self.next().await?.unwrap_or_default())
    }
}

/// The answer to a call: some messages, and how it went.
pub fn answer(
    messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response<Body> {
    // An error is the last thing, and its trailers come instead of those of success.
    let frames = stream::unfold(Some(Box::pin(messages)), |messages| async {
        let mut messages = messages?;
        let (frame, rest) = match messages.next().await {
            Some(Ok(message)) => (Frame::data(message), Some(messages)),
            Some(Err(status)) => (Frame::trailers(status.trailers()), None),
            None => {
                let well = HeaderMap::from_iter([(STATUS, HeaderValue::from(0))]);
                (Frame::trailers(well), None)
            }
        };
        Some((Ok::<_, Infallible>(frame), rest))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response.headers_mut().insert(header::CONTENT_TYPE, KIND);
    response
}

/// The answer to a call that gives one message.
pub fn answer_one<M: Message>(result: Result<M, Status>) -> Response<Body> {
    answer(stream::iter([result.map(|message| encode(&message))]))
}

/// A call to the other end, while it goes on.
pub struct Call {
    /// Dropping it says that there is nothing more to come.
    pub sender: mpsc::Sender<Bytes>,
    pub messages: Messages,
}

impl Call {
    /// Takes a call of the other end, with the answer that carries what is sent on it.
    pub fn accept(messages: Messages) -> (Self, Response<Body>) {
        let (sender, receiver) = mpsc::channel(WAITING);
        let sent = stream::unfold(receiver, |mut receiver| async {
            Some((Ok(receiver.recv().await?), receiver))
        });
        (Self { sender, messages }, answer(sent))
    }

    /// Calls a method, with metadata, and with a first message if there is one.
    pub async fn begin(
        mut connection: SendRequest<Body>,
        method: &str,
        metadata: HeaderMap,
        first: Option<Bytes>,
    ) -> Result<Self, Status> {
        let (sender, receiver) = mpsc::channel(WAITING);
        if let Some(first) = first {
            // There is room for it.
            let _ = sender.try_send(first);
        }
        let body = stream::unfold(receiver, |mut receiver: mpsc::Receiver<Bytes>| async {
            let message = receiver.recv().await?;
            Some((Ok::<_, Infallible>(Frame::data(message)), receiver))
        });
        let mut request = Request::post(format!("http://localhost{method}"))
            .body(StreamBody::new(body).boxed_unsync())
            .map_err(|error| Status::new(Status::INVALID, error.to_string()))?;
        let headers = request.headers_mut();
        headers.extend(metadata);
        headers.insert(header::CONTENT_TYPE, KIND);
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
        let ready = connection.ready().await;
        ready.map_err(|error| {
            Status::new(Status::UNAVAILABLE, format!("the client has gone: {error}"))
        })?;
        let response = connection.send_request(request).boxed();
        Ok(Self {
            sender,
            messages: Messages::of(Source::Coming(response)),
        })
    }

    /// Sends one message and waits for the one that answers it.
    pub async fn ask<M: Message + Default>(
        connection: SendRequest<Body>,
        method: &str,
        question: &impl Message,
    ) -> Result<M, Status> {
        let first = Some(encode(question));
        let Self { sender, messages } =
            Self::begin(connection, method, HeaderMap::new(), first).await?;
        drop(sender);
        messages.one().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_errors_pass_headers() {
        let text = "100 %\nüber";
        assert_eq!(escape(text), "100 %25%0A%C3%BCber");
        assert_eq!(unescape(&escape(text)), text);
        let status = Status::new(Status::UNKNOWN, text);
        assert_eq!(Status::of(&status.trailers()), Some(status));
        assert_eq!(Status::of(&HeaderMap::new()), None);
    }
}

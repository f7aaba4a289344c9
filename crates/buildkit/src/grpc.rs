//! A minimal gRPC client and server over HTTP/2: length-prefixed messages followed by a status
//! (grpc/grpc:doc/PROTOCOL-HTTP2.md).

use std::{convert::Infallible, fmt::Display, io};

use base64::{Engine as _, prelude::BASE64_STANDARD_NO_PAD};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, Stream, StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use http_body_util::{BodyExt, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http2::SendRequest,
    service::service_fn,
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use shoal_types::text::without_error_numbers;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::mpsc,
};

use crate::{
    messages::{BytesMessage, RpcStatus},
    metadata::{escape, is_printable, unescape},
};

type Body = UnsyncBoxBody<Bytes, Infallible>;
pub(crate) type Response = http::Response<Body>;

/// The flow-control window of one call.
const STREAM_WINDOW: u32 = 4 << 20;
/// The flow-control window of a connection. It is large because h2 closes a connection that has too many unread small frames,
/// and derives that limit from this window. A build context with thousands of small files produces many such frames.
const CONNECTION_WINDOW: u32 = 1 << 30;
/// The length of a message's prefix: a compression flag and the message's length.
const PREFIX: usize = 5;
/// The size limit of a received message.
const MESSAGE_MAX: usize = 16 << 20;
/// The maximum size of the data in an outgoing [`BytesMessage`].
const CHUNK_SIZE: usize = 64 << 10;
/// The number of messages of a call that are buffered for sending.
const SEND_QUEUE: usize = 16;
const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/grpc");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
const DETAILS: HeaderName = HeaderName::from_static("grpc-status-details-bin");

/// A connection that gRPC can run on.
pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Transport for T {}

/// The error of a failed call.
#[derive(Debug, Clone, PartialEq, derive_more::Display)]
#[display("{message}")]
pub struct Status {
    pub code: i32,
    pub message: String,
    /// An encoded [`RpcStatus`] with error details.
    pub details: Option<Vec<u8>>,
    /// Whether this status reports a lost connection, rather than an error that the peer sent.
    pub is_disconnect: bool,
}

impl Status {
    pub const CANCELLED: i32 = 1;
    pub const UNKNOWN: i32 = 2;
    pub const INVALID: i32 = 3;
    pub const NOT_FOUND: i32 = 5;
    pub const ALREADY_EXISTS: i32 = 6;
    pub const UNIMPLEMENTED: i32 = 12;
    pub const UNAVAILABLE: i32 = 14;

    pub fn new(code: i32, message: impl Display) -> Self {
        Self {
            code,
            message: without_error_numbers(&message.to_string()),
            details: None,
            is_disconnect: false,
        }
    }

    pub fn unknown(message: impl Display) -> Self {
        Self::new(Self::UNKNOWN, message)
    }

    pub fn invalid(message: impl Display) -> Self {
        Self::new(Self::INVALID, message)
    }

    pub fn not_found(message: impl Display) -> Self {
        Self::new(Self::NOT_FOUND, message)
    }

    pub fn unsupported(feature: impl Display) -> Self {
        let message = format!("{feature} is not supported by shoal yet");
        Self::new(Self::UNIMPLEMENTED, message)
    }

    fn disconnected(error: hyper::Error) -> Self {
        Self {
            is_disconnect: true,
            ..Self::new(Self::UNAVAILABLE, format!("connection lost: {error}"))
        }
    }

    fn trailers(&self) -> HeaderMap {
        let mut trailers = HeaderMap::from_iter([(STATUS, HeaderValue::from(self.code))]);
        let message = escape(&self.message, |byte| is_printable(byte) && byte != b'%');
        if let Ok(message) = HeaderValue::try_from(message) {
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

    /// Returns `None` if the headers have no status, or report success.
    fn from_headers(headers: &HeaderMap) -> Option<Self> {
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
            is_disconnect: false,
        }
    }
}

/// Encodes a message with its prefix.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let mut out = BytesMut::new();
    append(message, &mut out);
    out.freeze()
}

/// Appends an encoded message to a batch. Batching avoids the overhead of one HTTP/2 frame for each small message.
pub(crate) fn append(message: &impl Message, out: &mut BytesMut) {
    let length = message.encoded_len();
    out.reserve(PREFIX + length);
    out.put_u8(0);
    out.put_u32(u32::try_from(length).expect("messages are small"));
    message.encode(out).expect("the buffer grows");
}

/// The incoming messages of a call.
pub struct Messages {
    body: Source,
    buffer: BytesMut,
    is_finished: bool,
}

enum Source {
    /// The response head has not arrived yet. The peer may delay it until it has read the whole request.
    Pending(BoxFuture<'static, hyper::Result<http::Response<Incoming>>>),
    Ready(Incoming),
}

impl Messages {
    fn new(body: Source) -> Self {
        Self {
            body,
            buffer: BytesMut::new(),
            is_finished: false,
        }
    }

    async fn frame(&mut self) -> Result<Option<Frame<Bytes>>, Status> {
        if let Source::Pending(response) = &mut self.body {
            let response = response.await.map_err(Status::disconnected)?;
            let status = Status::from_headers(response.headers());
            self.body = Source::Ready(response.into_body());
            if let Some(status) = status {
                return Err(status);
            }
        }
        match &mut self.body {
            Source::Ready(body) => body.frame().await.transpose().map_err(Status::disconnected),
            Source::Pending(_) => unreachable!("the response has arrived"),
        }
    }

    /// Returns the next message, or `None` after the last. Cancel-safe.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some(message) = self.take_message()? {
                return M::decode(message).map(Some).map_err(Status::invalid);
            }
            if self.is_finished {
                return Ok(None);
            }
            match self.frame().await? {
                None => self.is_finished = true,
                Some(frame) => match frame.into_data() {
                    Ok(data) => self.buffer.extend_from_slice(&data),
                    Err(frame) => {
                        let trailers = frame.into_trailers().unwrap_or_default();
                        if let Some(status) = Status::from_headers(&trailers) {
                            return Err(status);
                        }
                    }
                },
            }
        }
    }

    fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(prefix) = self.buffer.get(..PREFIX) else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]) as usize;
        if prefix[0] != 0 {
            let text = "compressed messages are not supported";
            return Err(Status::new(Status::UNIMPLEMENTED, text));
        }
        if length > MESSAGE_MAX {
            let text = format!("a message of {length} bytes is too large");
            return Err(Status::invalid(text));
        }
        if self.buffer.len() < PREFIX + length {
            return Ok(None);
        }
        self.buffer.advance(PREFIX);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }

    /// Returns the only message of a unary call.
    pub(crate) async fn one<M: Message + Default>(mut self) -> Result<M, Status> {
        Ok(self.next().await?.unwrap_or_default())
    }

    /// Writes the data of all [`BytesMessage`]s to `writer`. If `writer` is closed, this stops without an error, because the
    /// code that reads from the other end reports the cause.
    pub(crate) async fn copy_to(
        &mut self,
        mut writer: impl AsyncWrite + Unpin,
    ) -> Result<(), Status> {
        while let Some(BytesMessage { data }) = self.next().await? {
            if writer.write_all(&data).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}

/// Reads `reader` as a stream of encoded [`BytesMessage`]s.
pub(crate) fn chunks(reader: impl AsyncRead + Unpin) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::try_unfold(reader, |mut reader| async {
        let mut data = BytesMut::with_capacity(CHUNK_SIZE);
        let count = reader.read_buf(&mut data).await?;
        let data = data.freeze();
        Ok((count > 0).then(|| (encode(&BytesMessage { data }), reader)))
    })
}

impl From<io::Error> for Status {
    fn from(error: io::Error) -> Self {
        Self::unknown(error)
    }
}

/// An incoming call.
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) metadata: HeaderMap,
    pub(crate) messages: Messages,
}

/// Serves calls with `handler` until the connection closes. `max_metadata` limits the size of a call's headers.
pub(crate) async fn serve<F>(
    transport: impl Transport,
    max_metadata: u32,
    handler: impl Fn(Request) -> F,
) -> hyper::Result<()>
where
    F: Future<Output = Result<Response, Status>> + Send + 'static,
{
    let service = service_fn(move |request: http::Request<Incoming>| {
        let (head, body) = request.into_parts();
        let response = handler(Request {
            method: head.uri.path().to_owned(),
            metadata: head.headers,
            messages: Messages::new(Source::Ready(body)),
        });
        async {
            let failure = |status| respond_stream(stream::iter([Err(status)]));
            Ok::<_, Infallible>(response.await.unwrap_or_else(failure))
        }
    });
    hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .initial_connection_window_size(CONNECTION_WINDOW)
        .initial_stream_window_size(STREAM_WINDOW)
        .max_header_list_size(max_metadata)
        .serve_connection(TokioIo::new(transport), service)
        .await
}

/// Responds with encoded messages. The first error ends the call.
pub(crate) fn respond_stream(
    messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
) -> Response {
    let frames = stream::unfold(Some(messages.boxed()), |messages| async {
        let mut messages = messages?;
        let (frame, rest) = match messages.next().await {
            Some(Ok(message)) => (Frame::data(message), Some(messages)),
            Some(Err(status)) => (Frame::trailers(status.trailers()), None),
            None => {
                let success = HeaderMap::from_iter([(STATUS, HeaderValue::from(0))]);
                (Frame::trailers(success), None)
            }
        };
        Some((Ok::<_, Infallible>(frame), rest))
    });
    let mut response = Response::new(StreamBody::new(frames).boxed_unsync());
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, CONTENT_TYPE);
    response
}

/// Responds with one message.
pub(crate) fn respond(message: &impl Message) -> Response {
    respond_stream(stream::iter([Ok(encode(message))]))
}

/// Returns a bounded queue whose receiver is a stream.
pub(crate) fn queue<T>() -> (mpsc::Sender<T>, impl Stream<Item = T>) {
    let (sender, mut receiver) = mpsc::channel(SEND_QUEUE);
    (sender, stream::poll_fn(move |cx| receiver.poll_recv(cx)))
}

/// A call that streams in both directions.
pub(crate) struct Call {
    /// The queue for outgoing encoded messages. Dropping it ends the outgoing stream.
    pub(crate) sender: mpsc::Sender<Bytes>,
    pub(crate) messages: Messages,
}

impl Call {
    /// Accepts an incoming call. The returned response carries the messages that are sent.
    pub(crate) fn accept(messages: Messages) -> (Self, Response) {
        let (sender, outgoing) = queue();
        (Self { sender, messages }, respond_stream(outgoing.map(Ok)))
    }
}

/// The calling end of a connection. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Channel(SendRequest<Body>);

impl Channel {
    /// Returns the channel and the future that drives its connection. `max_metadata` limits the size of a response's headers.
    pub(crate) async fn connect(
        transport: impl Transport,
        max_metadata: u32,
    ) -> hyper::Result<(Self, BoxFuture<'static, hyper::Result<()>>)> {
        let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
            .initial_connection_window_size(CONNECTION_WINDOW)
            .initial_stream_window_size(STREAM_WINDOW)
            .max_header_list_size(max_metadata)
            .handshake(TokioIo::new(transport))
            .await?;
        Ok((Self(sender), connection.boxed()))
    }

    /// Starts a streaming call.
    pub(crate) async fn call(&self, method: &str, mut metadata: HeaderMap) -> Result<Call, Status> {
        let (sender, outgoing) = queue();
        let frames = outgoing.map(|message| Ok::<_, Infallible>(Frame::data(message)));
        let mut request = http::Request::post(format!("http://localhost{method}"))
            .body(StreamBody::new(frames).boxed_unsync())
            .map_err(Status::invalid)?;
        metadata.insert(header::CONTENT_TYPE, CONTENT_TYPE);
        metadata.insert(header::TE, HeaderValue::from_static("trailers"));
        *request.headers_mut() = metadata;
        let mut connection = self.0.clone();
        connection.ready().await.map_err(Status::disconnected)?;
        let messages = Messages::new(Source::Pending(connection.send_request(request).boxed()));
        Ok(Call { sender, messages })
    }

    /// Sends one message and returns the messages of the response.
    pub(crate) async fn request(
        &self,
        method: &str,
        message: &impl Message,
    ) -> Result<Messages, Status> {
        let call = self.call(method, HeaderMap::new()).await?;
        // Ignore a send error. If the call has failed, reading the response returns the cause.
        let _ = call.sender.send(encode(message)).await;
        Ok(call.messages)
    }

    /// Sends one message and returns the peer's single response.
    pub(crate) async fn unary<M: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> Result<M, Status> {
        self.request(method, message).await?.one().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_survives_a_round_trip() {
        let text = "100 %\nüber";
        let status = Status::unknown(text);
        assert_eq!(status.trailers()[MESSAGE], "100 %25%0A%C3%BCber");
        assert_eq!(Status::from_headers(&status.trailers()), Some(status));
        assert_eq!(Status::from_headers(&HeaderMap::new()), None);
    }
}

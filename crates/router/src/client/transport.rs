//! A client's byte stream: the PROXY header, TLS, and the choice between HTTP/1 and HTTP/2.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::proxy_protocol::{self, Parsed};
use super::query::{Frames, Line};
use super::registry::Client;
use super::tls::{ALPN_ACME, ALPN_HTTP2};

const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0";
/// This much input at once, or in one head, makes hyper grow its buffer.
const LARGE_INPUT: usize = 16 * 1024;

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A TCP or TLS stream. Both have one type, so that hyper is compiled once.
pub(crate) struct Transport {
    stream: Box<dyn Stream>,
    /// Bytes that were read ahead, and that the next reads return.
    pub(crate) unread: BytesMut,
    /// The length of the start of `unread` that [`Self::inspect`] has produced.
    inspected: usize,
    line: Line,
    /// Set if the stream carries HTTP/2.
    pub(crate) frames: Option<Frames>,
    /// If set, bytes that arrive between requests are copied to [`Client::head`].
    pub(crate) recorder: Option<Rc<Client>>,
}

impl Transport {
    fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            unread: BytesMut::new(),
            inspected: 0,
            line: Line::Done,
            frames: None,
            recorder: None,
        }
    }

    /// Reads the PROXY header of a trusted peer and performs the TLS handshake.
    /// Returns the stream and whether it carries HTTP/2, or `None` if it carries no requests.
    pub(crate) async fn open(
        socket: TcpStream,
        client: &Client,
        trusted: bool,
        tls: Option<&TlsAcceptor>,
    ) -> Option<(Self, bool)> {
        // A connection that sends nothing gets no buffers.
        socket.readable().await.ok()?;
        let mut plain = Self::new(Box::new(socket));
        if trusted {
            plain.read_proxy_header(client).await?;
        }
        let Some(tls) = tls else {
            while plain.unread.len() < HTTP2_PREFACE.len()
                && HTTP2_PREFACE.starts_with(&plain.unread)
            {
                plain.read_ahead().await?;
            }
            let http2 = plain.unread.starts_with(HTTP2_PREFACE);
            return Some((plain, http2));
        };
        let mut stream = Box::new(Box::pin(tls.accept(plain)).await.ok()?);
        let protocol = stream.get_ref().1.alpn_protocol();
        let http2 = protocol == Some(ALPN_HTTP2);
        if protocol == Some(ALPN_ACME) {
            let _ = stream.shutdown().await;
            return None;
        }
        Some((Self::new(stream), http2))
    }

    async fn read_proxy_header(&mut self, client: &Client) -> Option<()> {
        loop {
            match proxy_protocol::parse(&self.unread) {
                Parsed::Incomplete => self.read_ahead().await?,
                Parsed::Invalid => return None,
                Parsed::Complete(length, source) => {
                    self.unread.advance(length);
                    if let Some(source) = source {
                        client.address.set(source.to_canonical());
                    }
                    return Some(());
                }
            }
        }
    }

    /// Records an HTTP/1 request head. Returns a replacement for `received` if a query needs one.
    fn inspect(&mut self, received: &[u8]) -> Option<Vec<u8>> {
        if received.is_empty() {
            return None;
        }
        if let Some(frames) = &mut self.frames {
            return frames.escape(received);
        }

        let client = self.recorder.as_ref()?;
        let mut head = client.head.borrow_mut();
        let mut replacement = None;
        if client.requests.get() == 0 {
            if head.is_empty() {
                client.head_started.set(Instant::now());
                self.line = Line::Method;
            }
            head.extend_from_slice(received);
            replacement = self.line.escape(received);
        }
        if head.len().max(received.len()) >= LARGE_INPUT {
            client.reserve_buffers(2);
        }
        replacement
    }

    async fn read_ahead(&mut self) -> Option<()> {
        self.unread.reserve(2048);
        let count = self.stream.read_buf(&mut self.unread).await.ok()?;
        (count > 0).then_some(())
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        loop {
            if self.unread.is_empty() {
                ready!(Pin::new(&mut *self.stream).poll_read(cx, buf))?;
            } else {
                let is_inspected = self.inspected > 0;
                let available = if is_inspected {
                    self.inspected
                } else {
                    self.unread.len()
                };
                let count = available.min(buf.remaining());
                buf.put_slice(&self.unread[..count]);
                self.unread = self.unread[count..].into();
                if is_inspected {
                    self.inspected -= count;
                    return Poll::Ready(Ok(()));
                }
            }

            let Some(replacement) = self.inspect(&buf.filled()[start..]) else {
                return Poll::Ready(Ok(()));
            };
            buf.set_filled(start);
            self.inspected = replacement.len();
            self.unread = [&replacement[..], &self.unread[..]].concat()[..].into();
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match bufs {
            // `send` costs the kernel less than `writev`.
            [buf] => Pin::new(&mut *self.stream).poll_write(cx, buf),
            _ => Pin::new(&mut *self.stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_shutdown(cx)
    }
}

//! Adapts the first request of a connection to what hyper accepts, such as curl's `/containers/json?filters={"name":["web"]}`.
//!
//! Docker accepts unescaped quotes and angle brackets in a URL, and hyper does not. They are escaped before hyper reads them, and
//! hyper's empty response to any other malformed request is given an error message.
//!
//! Docker also hijacks a connection for a container's streams when an old or simple client sends no `Upgrade` header. hyper
//! requires the header, so it is added, and the client gets the 200 response that it expects.

mod request;

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::request::{HEAD_MAX, Read};
use crate::wire::{ErrorBody, ErrorCode, json};

const PIECE: usize = 4096;

pub(super) struct FirstLine<Io> {
    io: Io,
    /// Bytes that were read and not yet passed on. `None` once the first line has been passed on.
    read: Option<Read>,
    /// Whether no response has been written yet.
    is_silent: bool,
    /// Whether the `Upgrade` header was added here.
    is_upgraded: bool,
    /// Bytes to write before anything else.
    answer: Vec<u8>,
}

impl<Io> FirstLine<Io> {
    pub(super) fn new(io: Io) -> Self {
        Self {
            io,
            read: Some(Read::default()),
            is_silent: true,
            is_upgraded: false,
            answer: Vec::new(),
        }
    }

    /// Returns the buffered input, the pending output and the connection.
    pub(super) fn into_parts(self) -> (Bytes, Bytes, Io) {
        let read = self.read.unwrap_or_default();
        (read.bytes.into(), self.answer.into(), self.io)
    }

    /// Whether `head` is hyper's response to a malformed request, which is replaced.
    fn is_replaced(&mut self, head: &[u8]) -> bool {
        // An interim (1xx) response does not count.
        if head.starts_with(b"HTTP/1.1 100 ") || !std::mem::take(&mut self.is_silent) {
            return false;
        }
        if self.is_upgraded && head.starts_with(b"HTTP/1.1 101 ") && head.ends_with(b"\r\n\r\n") {
            let head = String::from_utf8_lossy(head).to_ascii_lowercase();
            let kind = head.lines().find(|line| line.starts_with("content-type:"));
            let kind = kind.unwrap_or("content-type: application/vnd.docker.raw-stream");
            self.answer = format!("HTTP/1.1 200 OK\r\n{kind}\r\n\r\n").into_bytes();
            return true;
        }
        if !is_empty_bad_request(head) {
            return false;
        }
        let message = "malformed request: its first line must be METHOD PATH HTTP/1.1, and spaces and control characters \
                       in the path and the query must be encoded (%20 for a space)";
        let body = json::to_bytes(&ErrorBody {
            code: Some(ErrorCode::InvalidArgument),
            ..ErrorBody::new(message)
        });
        let head = format!(
            "HTTP/1.1 400 Bad Request\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            body.len()
        );
        self.answer = [head.as_bytes(), &body].concat();
        true
    }
}

/// The API's own error responses always have a body.
fn is_empty_bad_request(head: &[u8]) -> bool {
    let head = head.to_ascii_lowercase();
    head.starts_with(b"http/1.1 400 ")
        && head.ends_with(b"\r\n\r\n")
        && head
            .windows(19)
            .any(|part| part == b"content-length: 0\r\n")
}

impl<Io: AsyncRead + Unpin> AsyncRead for FirstLine<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(read) = &mut this.read else {
            return Pin::new(&mut this.io).poll_read(cx, buffer);
        };
        while !read.is_over && read.bytes.len() < HEAD_MAX || read.bytes.is_empty() || read.is_held
        {
            let mut piece = [0; PIECE];
            let mut piece = ReadBuf::new(&mut piece);
            ready!(Pin::new(&mut this.io).poll_read(cx, &mut piece))?;
            if piece.filled().is_empty() {
                read.is_held = false;
                break;
            }
            read.take(piece.filled());
        }
        this.is_upgraded |= read.is_upgraded;
        let length = read.bytes.len().min(buffer.remaining());
        buffer.put_slice(&read.bytes[..length]);
        read.bytes.drain(..length);
        if read.is_over && read.bytes.is_empty() {
            this.read = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> FirstLine<Io> {
    fn poll_answer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.answer.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, &self.answer))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.answer.drain(..written);
        }
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for FirstLine<Io> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.is_replaced(bytes) {
            return Poll::Ready(Ok(bytes.len()));
        }
        ready!(this.poll_answer(cx))?;
        Pin::new(&mut this.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if let [head] = pieces
            && this.is_replaced(head)
        {
            return Poll::Ready(Ok(head.len()));
        }
        this.is_silent = false;
        ready!(this.poll_answer(cx))?;
        Pin::new(&mut this.io).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_answer(cx))?;
        Pin::new(&mut this.io).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_answer(cx))?;
        Pin::new(&mut this.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::{request::is_stream_request, *};

    #[tokio::test]
    async fn the_server_escapes_quotes_only_in_the_http_request_line() {
        let (here, mut there) = tokio::io::duplex(3);
        let sent = "GET /x?a={\"b\":1} HTTP/1.1\r\nA: \"<>\"\r\n\r\n\"";
        let send = async move { there.write_all(sent.as_bytes()).await.unwrap() };
        let mut stream = FirstLine::new(here);
        let mut read = String::new();
        let ((), received) = tokio::join!(send, stream.read_to_string(&mut read));
        received.unwrap();
        let line = "GET /x?a={%22b%22:1} HTTP/1.1\r\nA: \"<>\"\r\n\r\n\"";
        assert_eq!(read, line);
    }

    #[tokio::test]
    async fn docker_exec_and_attach_work_without_an_upgrade_header() {
        let head = "POST /v1.40/exec/0a/start HTTP/1.1\r\nContent-Length: 2\r\n";
        for (asked, is_upgraded) in [("", true), ("upgrade: tcp\r\n", false)] {
            let (here, mut there) = tokio::io::duplex(7);
            let sent = format!("{head}{asked}\r\n{{}}abc");
            let send = async move {
                there.write_all(sent.as_bytes()).await.unwrap();
                there
            };
            let mut stream = FirstLine::new(here);
            let mut read = vec![0; 400];
            let receive = async {
                let mut length = 0;
                while !read[..length].ends_with(b"abc") {
                    length += stream.read(&mut read[length..]).await.unwrap();
                }
                String::from_utf8_lossy(&read[..length]).into_owned()
            };
            let (mut there, received) = tokio::join!(send, receive);
            let added = if is_upgraded {
                "Connection: Upgrade\r\nUpgrade: tcp\r\n"
            } else {
                asked
            };
            assert_eq!(received, format!("{head}{added}\r\n{{}}abc"));
            let answer =
                "HTTP/1.1 101 Switching Protocols\r\nupgrade: tcp\r\ncontent-type: a/b\r\n\r\n";
            let answered = async {
                stream.write_all(answer.as_bytes()).await.unwrap();
                stream.write_all(b"out").await.unwrap();
                drop(stream);
            };
            let mut seen = String::new();
            let ((), heard) = tokio::join!(answered, there.read_to_string(&mut seen));
            heard.unwrap();
            let known = "HTTP/1.1 200 OK\r\ncontent-type: a/b\r\n\r\n";
            let expected = if is_upgraded { known } else { answer };
            assert_eq!(seen, format!("{expected}out"));
        }
        for line in [
            "GET /containers/a/attach HTTP/1.1",
            "POST /containers/a/start HTTP/1.1",
            "POST /containers/a/attach HTTP/1.0",
            "POST /attach HTTP/1.1",
        ] {
            assert!(!is_stream_request(line.as_bytes()), "{line}");
        }
        let line = b"POST /v1.40/containers/a/attach?stdin=1&x=/b HTTP/1.1\r";
        assert!(is_stream_request(line));
    }

    #[tokio::test]
    async fn the_api_explains_why_the_first_request_is_malformed() {
        let empty = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
        for (before, is_replaced) in [("", true), ("HTTP/1.1 200 OK\r\n\r\n", false)] {
            let (here, mut there) = tokio::io::duplex(4096);
            let mut stream = FirstLine::new(here);
            if !before.is_empty() {
                stream.write_all(before.as_bytes()).await.unwrap();
            }
            stream.write_all(empty.as_bytes()).await.unwrap();
            stream.shutdown().await.unwrap();
            drop(stream);
            let mut written = String::new();
            there.read_to_string(&mut written).await.unwrap();
            assert_eq!(
                written.contains("must be encoded"),
                is_replaced,
                "{written}"
            );
            assert_eq!(written.ends_with(empty), !is_replaced, "{written}");
        }
    }
}

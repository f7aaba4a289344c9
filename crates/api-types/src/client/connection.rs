//! A connection to a daemon. It carries one request, and may then be upgraded to another protocol.

use std::{
    error::Error,
    fmt::Debug,
    io,
    pin::Pin,
    task::{Context, Poll},
};

use http::{Request, Response, StatusCode};
use http_body::Body;
use hyper::{body::Incoming, upgrade::Upgraded};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, ReadHalf, WriteHalf},
    net::TcpStream,
};

/// A stream to a daemon. Write errors are ignored after the daemon has closed its side, so that its error response can still
/// be read.
#[derive(Debug)]
pub struct Connection(pub(super) Pin<Box<dyn Stream>>);

pub(super) trait Stream: AsyncRead + AsyncWrite + Debug + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync> Stream for T {}

impl Connection {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Debug + Send + Sync + 'static) -> Self {
        Self(Box::pin(stream))
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().0.as_mut().poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = self.get_mut().0.as_mut().poll_write(cx, buf);
        written.map(|written| written.or_else(|error| closed(error, buf.len())))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = self.get_mut().0.as_mut().poll_flush(cx);
        flushed.map(|flushed| flushed.or_else(|error| closed(error, ())))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().0.as_mut().poll_shutdown(cx)
    }
}

/// Returns `Ok(done)` if the error only means that the peer has closed the connection.
fn closed<T>(error: io::Error, done: T) -> io::Result<T> {
    match error.kind() {
        io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Ok(done),
        _ => Err(error),
    }
}

/// Sends a request. The connection stays open until the response body or the [`Hijacked`] stream is dropped.
pub(super) async fn exchange<B>(
    connection: Connection,
    request: Request<B>,
) -> hyper::Result<Response<Incoming>>
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let stream = TokioIo::new(connection);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // Connection errors are reported through the response.
    tokio::spawn(connection.with_upgrades());
    sender.send_request(request).await
}

/// An upgraded connection. Shutting down the writer leaves the reader open.
#[derive(Debug)]
pub struct Hijacked(TokioIo<Upgraded>);

impl Hijacked {
    /// Takes over the connection of a response. Returns `None` if the daemon did not upgrade it.
    pub async fn take(response: Response<Incoming>) -> Option<hyper::Result<Self>> {
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }
        let upgraded = hyper::upgrade::on(response).await;
        Some(upgraded.map(|upgraded| Self(TokioIo::new(upgraded))))
    }

    pub fn into_inner(self) -> TokioIo<Upgraded> {
        self.0
    }

    pub fn split(self) -> (HijackedReader, HijackedWriter) {
        tokio::io::split(self.0)
    }
}

pub type HijackedReader = ReadHalf<TokioIo<Upgraded>>;
pub type HijackedWriter = WriteHalf<TokioIo<Upgraded>>;

pub(super) async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    // Disable Nagle's algorithm, because requests are small and the client waits for each response.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Closes `stream` when its peer has been unreachable for 30 seconds. By default, Linux retransmits
/// for 15 minutes. HTTP/2's pings would also time out while a pager blocks this process.
#[cfg(target_os = "linux")]
pub(super) fn watch_peer(stream: &TcpStream) -> io::Result<()> {
    use nix::sys::socket::{setsockopt, sockopt};

    const PROBE_SECONDS: u32 = 10;
    const TIMEOUT_MILLISECONDS: u32 = 30_000;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &PROBE_SECONDS)?;
    setsockopt(stream, sockopt::TcpKeepInterval, &PROBE_SECONDS)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &TIMEOUT_MILLISECONDS)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use http_body_util::Empty;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };

    use super::*;
    use crate::client::Endpoint;

    #[tokio::test]
    async fn input_ends_before_the_output_does() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let engine = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let answer =
                b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nhello ";
            stream.write_all(answer).await.unwrap();
            let mut heard = String::new();
            stream.read_to_string(&mut heard).await.unwrap();
            stream.write_all(heard.as_bytes()).await.unwrap();
        };
        let client = async {
            let connection = Endpoint::Unix(path.clone()).connect().await.unwrap();
            let request = Request::post("/attach")
                .header("Connection", "Upgrade")
                .header("Upgrade", "tcp")
                .body(Empty::<bytes::Bytes>::new())
                .unwrap();
            let response = exchange(connection, request).await.unwrap();
            let hijacked = Hijacked::take(response).await.unwrap().unwrap();
            let (mut reader, mut writer) = hijacked.split();
            writer.write_all(b"world").await.unwrap();
            writer.shutdown().await.unwrap();
            let mut said = String::new();
            reader.read_to_string(&mut said).await.unwrap();
            said
        };
        let ((), said) = tokio::join!(engine, client);
        assert_eq!(said, "hello world");
    }
}

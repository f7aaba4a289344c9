//! A router, an echo backend, and a raw HTTP/1.1 peer.

use std::convert::Infallible;
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::table::{Backend, Route, Status, Table};
use crate::{Config, Limits, Router};

pub(super) const SHORT: Duration = Duration::from_millis(300);
pub(super) const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

/// Fails a test that would otherwise hang.
pub(super) async fn soon<T>(future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(Duration::from_secs(20), future).await;
    result.expect("timed out")
}

pub(super) fn route(path: &str, backends: &[&Backend]) -> Route {
    Route {
        id: "web".into(),
        host: "a.test".into(),
        path: path.into(),
        backends: backends.iter().copied().cloned().collect(),
        ..Route::default()
    }
}

pub(super) fn table(routes: Vec<Route>) -> Table {
    Table {
        routes,
        ..Table::default()
    }
}

pub(super) struct Proxy {
    pub(super) router: Router,
    pub(super) http: SocketAddr,
    pub(super) https: SocketAddr,
}

impl Proxy {
    pub(super) fn new(routes: Vec<Route>) -> Self {
        Self::with(table(routes), |_| {})
    }

    pub(super) fn with(table: Table, configure: impl FnOnce(&mut Config)) -> Self {
        let bind = || std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut config = Config {
            http: vec![bind()],
            https: vec![bind()],
            threads: 1,
            limits: Limits {
                // A manual backend would mistake a ping for the test's next request.
                silence: Duration::from_hours(1),
                ..Limits::default()
            },
            access_log: None,
        };
        configure(&mut config);
        Self {
            http: config.http[0].local_addr().unwrap(),
            https: config.https[0].local_addr().unwrap(),
            router: Router::start(config, table).unwrap(),
        }
    }

    /// Connects from 127.0.0.`host`.
    pub(super) async fn connect_from(&self, host: u8) -> Peer {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        Peer::new(socket.connect(self.http).await.unwrap())
    }

    /// Sends `text` on a new connection.
    pub(super) async fn send(&self, text: &str) -> Peer {
        let mut peer = self.connect_from(1).await;
        peer.send(text).await;
        peer
    }

    pub(super) async fn get(&self, path: &str, headers: &str) -> Message {
        self.send(&get(path, headers)).await.receive().await
    }

    pub(super) async fn http2(&self) -> SendRequest<TestBody> {
        http2(TcpStream::connect(self.http).await.unwrap()).await
    }

    pub(super) async fn until(&self, condition: fn(&Status) -> bool) {
        while !condition(&self.router.status()) {
            soon(self.router.changed()).await;
        }
    }
}

pub(super) fn get(path: &str, headers: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nhost: a.test\r\n{headers}\r\n")
}

pub(super) fn with_body(method: &str, body: &str) -> String {
    let length = body.len();
    format!("{method} / HTTP/1.1\r\nhost: a.test\r\ncontent-length: {length}\r\n\r\n{body}")
}

pub(super) type TestBody = BoxBody<Bytes, std::io::Error>;

pub(super) fn full(text: &str) -> TestBody {
    let body = Full::new(Bytes::from(text.to_owned()));
    body.map_err(|never| match never {}).boxed()
}

pub(super) trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for T {}

pub(super) async fn http2(stream: impl Io) -> SendRequest<TestBody> {
    let stream = TokioIo::new(Box::new(stream) as Box<dyn Io>);
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream);
    let (sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    sender
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) head: String,
    pub(super) body: String,
}

impl Message {
    pub(super) fn status(&self) -> u16 {
        self.head[9..12].parse().unwrap()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    /// Returns the request that an echo backend has received.
    pub(super) fn echoed(&self) -> Self {
        let (head, body) = self.body.split_once("\n\n").expect(&self.body);
        Self {
            head: head.into(),
            body: body.into(),
        }
    }
}

/// One end of a connection.
pub(super) struct Peer(pub(super) BufReader<Box<dyn Io>>);

impl Peer {
    pub(super) fn new(stream: impl Io) -> Self {
        Self(BufReader::new(Box::new(stream)))
    }

    pub(super) async fn send(&mut self, text: &str) {
        soon(self.0.write_all(text.as_bytes())).await.unwrap();
        self.0.flush().await.unwrap();
    }

    pub(super) async fn line(&mut self) -> String {
        let mut line = String::new();
        soon(self.0.read_line(&mut line)).await.unwrap();
        line
    }

    pub(super) async fn head(&mut self) -> Message {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            let line = self.line().await;
            assert!(!line.is_empty(), "closed after {head:?}");
            head += &line;
        }
        let body = String::new();
        Message { head, body }
    }

    /// Reads a head, and a body if it has a `Content-Length`.
    pub(super) async fn receive(&mut self) -> Message {
        let mut message = self.head().await;
        let length = message
            .header("content-length")
            .map_or(0, |n| n.parse().unwrap());
        let mut body = (&mut self.0).take(length);
        soon(body.read_to_string(&mut message.body)).await.unwrap();
        message
    }

    /// Waits for the connection to close, and returns the remaining input.
    pub(super) async fn rest(&mut self) -> String {
        let mut rest = Vec::new();
        let _ = soon(self.0.read_to_end(&mut rest)).await;
        String::from_utf8_lossy(&rest).into()
    }
}

/// A backend whose connections the test serves itself.
pub(super) struct Manual(TcpListener);

impl Manual {
    pub(super) async fn new(id: &str) -> (Self, Backend) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (id, address) = (id.into(), listener.local_addr().unwrap());
        (
            Self(listener),
            Backend {
                id,
                address,
                tls: None,
            },
        )
    }

    pub(super) async fn accept(&self) -> Peer {
        Peer::new(soon(self.0.accept()).await.unwrap().0)
    }

    /// Accepts a connection and reads one request.
    pub(super) async fn request(&self) -> Peer {
        let mut peer = self.accept().await;
        peer.receive().await;
        peer
    }
}

/// Returns a backend that refuses connections while the socket exists.
pub(super) fn refusing() -> (TcpSocket, Backend) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (id, address) = ("down".into(), socket.local_addr().unwrap());
    (
        socket,
        Backend {
            id,
            address,
            tls: None,
        },
    )
}

/// Starts a backend that returns each request as text, over HTTP/1.1 or HTTP/2.
pub(super) async fn echo(id: &'static str) -> Backend {
    let (server, backend) = Manual::new(id).await;
    serve_echo(server, id);
    backend
}

pub(super) fn serve_echo(Manual(listener): Manual, id: &'static str) {
    tokio::spawn(async move {
        while let Ok((stream, peer)) = listener.accept().await {
            let service = hyper::service::service_fn(move |request| describe(request, id, peer));
            tokio::spawn(async move {
                let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
}

async fn describe(
    request: Request<Incoming>,
    id: &str,
    peer: SocketAddr,
) -> Result<Response<BoxBody<Bytes, Infallible>>, hyper::Error> {
    let (parts, body) = request.into_parts();
    let mut text = format!("{} {}\n", parts.method, parts.uri);
    for (name, value) in &parts.headers {
        writeln!(text, "{name}: {}", value.to_str().unwrap()).unwrap();
    }
    text.push('\n');
    text += str::from_utf8(&body.collect().await?.to_bytes()).unwrap();
    let response = Response::builder()
        .header("backend", id)
        .header("peer", peer.to_string());
    let body = Full::new(Bytes::from(text));
    let body = if parts.headers.contains_key("te") {
        let trailers = [("grpc-status".parse().unwrap(), 0.into())]
            .into_iter()
            .collect();
        body.with_trailers(async { Some(Ok(trailers)) }).boxed()
    } else {
        body.boxed()
    };
    Ok(response.body(body).unwrap())
}

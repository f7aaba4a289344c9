//! One HTTP request to a backend, to check that it is ready or alive.

use std::io;
use std::pin::pin;

use bytes::BytesMut;
use futures_util::future::{Either, select};
use http::{HeaderValue, Method, Request, Uri};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{LocalSet, spawn_blocking};

use crate::backend::tls::{self, Stream};
use crate::backend::{framing, http2};
use crate::client::upload::Reader;

/// Sends `GET path` on `stream` and returns the response's status. The caller applies a timeout.
///
/// The request claims to have arrived over HTTPS. An application that insists on HTTPS would
/// otherwise redirect it without checking its own health.
pub async fn probe(
    socket: TcpStream,
    host: &str,
    path: &str,
    h2c: bool,
    use_tls: bool,
) -> io::Result<u16> {
    send(socket, Method::GET, host, path, h2c, use_tls).await
}

/// Sends `OPTIONS *`, which concerns no resource (RFC 9110, section 9.3.7). Returns when the server
/// reacts in any way, even by closing the connection. The caller applies a timeout.
pub async fn ping(socket: TcpStream, host: &str, h2c: bool, use_tls: bool) {
    let _ = send(socket, Method::OPTIONS, host, "*", h2c, use_tls).await;
}

async fn send(
    socket: TcpStream,
    method: Method,
    host: &str,
    path: &str,
    h2c: bool,
    use_tls: bool,
) -> io::Result<u16> {
    let forwarded_host = HeaderValue::from_str(host).map_err(io::Error::other)?;
    let scheme = if use_tls { "https" } else { "http" };
    let uri = Uri::builder().scheme(scheme).authority(host);
    let uri = uri.path_and_query(path).build().map_err(io::Error::other)?;

    let stream = if use_tls {
        tls::handshake(socket, host, h2c).await?
    } else {
        Stream::Left(socket)
    };
    if h2c {
        return probe_http2(stream, method, uri, forwarded_host).await;
    }

    Ok(
        exchange(stream, &method, host, path, "x-forwarded-proto: https")
            .await?
            .status
            .as_u16(),
    )
}

/// Requests a page for a visitor who uses `https` or not. Returns its status, its `Location` and
/// whether it sets a cookie. The caller applies a timeout.
pub async fn request_page(
    socket: TcpStream,
    host: &str,
    path: &str,
    https: bool,
    use_tls: bool,
) -> io::Result<(u16, String, bool)> {
    let stream = if use_tls {
        tls::handshake(socket, host, false).await?
    } else {
        Stream::Left(socket)
    };
    let scheme = if https { "https" } else { "http" };
    let headers = format!("x-forwarded-proto: {scheme}\r\nuser-agent: shoal-check\r\naccept: */*");
    let head = exchange(stream, &Method::GET, host, path, &headers).await?;

    let location = head
        .headers
        .get("location")
        .and_then(|value| value.to_str().ok());
    Ok((
        head.status.as_u16(),
        location.unwrap_or_default().to_owned(),
        head.headers.contains_key("set-cookie"),
    ))
}

async fn exchange(
    mut stream: Stream,
    method: &Method,
    host: &str,
    path: &str,
    headers: &str,
) -> io::Result<framing::ResponseHead> {
    let request = format!(
        "{method} {path} HTTP/1.1\r\nhost: {host}\r\nx-forwarded-host: {host}\r\n\
         {headers}\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;

    let mut input = BytesMut::with_capacity(4096);
    while stream.read_buf(&mut input).await? > 0 {
        while let Some(head) = framing::parse_head(&mut input, false).map_err(io::Error::other)? {
            if !head.status.is_informational() {
                return Ok(head);
            }
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

/// The router's HTTP/2 client is not `Send`, so it runs on a blocking thread until the caller leaves.
async fn probe_http2(
    stream: Stream,
    method: Method,
    uri: Uri,
    host: HeaderValue,
) -> io::Result<u16> {
    let (_waiting, cancelled) = oneshot::channel::<()>();
    let status = spawn_blocking(move || {
        let exchange = pin!(async {
            let mut request = Request::new(Reader::default());
            *request.method_mut() = method;
            *request.uri_mut() = uri;
            let headers = request.headers_mut();
            headers.insert("x-forwarded-host", host);
            headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
            let response = http2::handshake(stream)
                .await?
                .send_request(request)
                .await?;
            hyper::Result::Ok(response.status().as_u16())
        });
        match Handle::current().block_on(LocalSet::new().run_until(select(exchange, cancelled))) {
            Either::Left((status, _)) => status.map_err(io::Error::other),
            Either::Right(_) => Err(io::ErrorKind::Interrupted.into()),
        }
    });
    status.await?
}

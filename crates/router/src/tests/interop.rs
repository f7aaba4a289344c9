//! Clients and servers that need more than the standards require.

use std::future::poll_fn;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::harness::{Manual, OK, Proxy, SHORT, echo, full, get, route, soon, table, with_body};
use crate::table::Route;

#[tokio::test]
async fn quotes_are_escaped_in_each_query_but_not_in_a_body() {
    let proxy = Proxy::new(vec![route("", &[&echo("a").await])]);
    let mut client = proxy.connect_from(1).await;
    let body = "GET /?\" ".repeat(10_000);

    for _ in 0..2 {
        client
            .send(&with_body("PUT", &body).replacen('/', "/?q={\"a\"<1}", 1))
            .await;
        let echoed = client.receive().await.echoed();
        assert!(echoed.head.starts_with("PUT /?q={%22a%22%3C1}\n"));
        assert_eq!(echoed.body, body);
    }
}

#[tokio::test]
async fn quotes_are_escaped_in_an_http2_query() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let mut client = proxy
        .send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await;

    let headers = b"\0\0\x0f\x01\x05\0\0\0\x01\x82\x86\x01\x06a.test\x04\x03/?\"";
    client.0.write_all(headers).await.unwrap();
    assert_eq!(server.accept().await.line().await, "GET /?%22 HTTP/1.1\r\n");
}

#[tokio::test]
async fn a_websocket_handshake_has_the_spelling_of_its_standard() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let headers = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: a-b\r\n";
    let _client = proxy.send(&get("/", headers)).await;

    let request = server.accept().await.head().await;
    for (name, value) in [
        ("Host", "a.test"),
        ("Connection", "Upgrade"),
        ("Sec-WebSocket-Key", "a-b"),
    ] {
        assert_eq!(request.header(name), Some(value));
    }
}

#[tokio::test]
async fn a_backend_that_closes_unannounced_gets_a_connection_for_each_request() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);

    // A stalled machine makes a close look like an idle timeout, so this may take several rounds.
    soon(async {
        loop {
            let mut client = proxy.send(&get("/", "")).await;
            let mut connection = server.accept().await;
            if connection.head().await.header("connection") == Some("close") {
                break;
            }
            connection.send(OK).await;
            assert_eq!(client.receive().await.status(), 200);
        }
    })
    .await;
}

#[tokio::test]
async fn a_download_may_pause_for_the_timeout_of_its_route() {
    let (server, backend) = Manual::new("a").await;
    let routes = vec![Route {
        timeout: Some(Duration::from_mins(10)),
        ..route("", &[&backend])
    }];
    let proxy = Proxy::with(table(routes), |config| config.limits.stall = SHORT / 3);
    // This response exceeds the client's stream window.
    let answer = format!("HTTP/1.1 200 OK\r\n\r\n{}", "a".repeat(3 << 20));
    tokio::spawn(async move { server.request().await.send(&answer).await });

    let mut client = proxy.http2().await;
    let request = Request::get("http://a.test/").body(full("")).unwrap();
    let response = soon(client.send_request(request)).await.unwrap();
    assert!(response.headers().contains_key("date"));
    tokio::time::sleep(SHORT * 2).await;

    let body = soon(response.into_body().collect()).await.unwrap();
    assert_eq!(body.to_bytes().len(), 3 << 20);
}

#[tokio::test]
async fn the_window_of_an_http2_upload_grows() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    tokio::spawn(async move {
        tokio::io::copy(&mut server.accept().await.0, &mut tokio::io::sink()).await
    });
    let socket = TcpStream::connect(proxy.http).await.unwrap();
    let handshake = h2::client::Builder::new()
        .max_send_buffer_size(16 << 20)
        .handshake::<_, Bytes>(socket);
    let (mut client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);

    let request = Request::post("http://a.test/").body(()).unwrap();
    let (_response, mut upload) = client.send_request(request, false).unwrap();
    soon(async {
        loop {
            upload.reserve_capacity(16 << 20);
            let room = poll_fn(|cx| upload.poll_capacity(cx))
                .await
                .unwrap()
                .unwrap();
            if room > 1 << 20 {
                break;
            }
            upload.send_data(vec![0; room].into(), false).unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn a_probe_is_not_mistaken_for_plain_http() {
    let (server, backend) = Manual::new("a").await;
    let stream = TcpStream::connect(backend.address).await.unwrap();
    tokio::spawn(crate::probe(stream, "a.test", "/up", false, false));

    let request = server.accept().await.head().await;
    assert_eq!(request.header("x-forwarded-proto"), Some("https"));
}

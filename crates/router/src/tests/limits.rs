//! Slow clients, large bodies and the connection limit.

use http_body_util::BodyExt;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::harness::{Manual, Peer, Proxy, SHORT, echo, full, get, route, soon, table, with_body};
use crate::table::Route;

#[tokio::test]
async fn handshakes_and_heads_time_out() {
    let proxy = Proxy::with(table(Vec::new()), |config| config.limits.head = SHORT);
    let mut clients = vec![
        proxy.send("").await,
        proxy.send("GET / HT").await,
        proxy
            .send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .await,
        Peer::new(TcpStream::connect(proxy.https).await.unwrap()),
    ];
    // A second head that trickles in does not extend its deadline.
    let mut second = soon(async {
        // On a stalled machine, the first head can time out too.
        loop {
            let mut client = proxy.send(&get("/", "")).await;
            if client
                .0
                .fill_buf()
                .await
                .is_ok_and(|input| !input.is_empty())
            {
                break client;
            }
        }
    })
    .await;
    second.receive().await;
    second.send("GET /").await;
    soon(async {
        while second.0.write_all(b"a").await.is_ok() {
            tokio::time::sleep(SHORT / 10).await;
        }
    })
    .await;
    for client in &mut clients {
        assert!(!client.rest().await.contains("HTTP"));
    }
}

#[tokio::test]
async fn idle_connections_are_closed() {
    let proxy = Proxy::with(table(Vec::new()), |config| config.limits.idle = SHORT);
    let mut http2 = proxy.http2().await;
    let request = http::Request::get("http://a.test/").body(full("")).unwrap();
    assert_eq!(http2.send_request(request).await.unwrap().status(), 404);
    assert!(
        proxy
            .send(&get("/", ""))
            .await
            .rest()
            .await
            .starts_with("HTTP/1.1 404")
    );
    soon(async {
        while !http2.is_closed() {
            tokio::time::sleep(SHORT / 10).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_stalled_upload_times_out() {
    let routes = vec![route("", &[&echo("a").await])];
    let proxy = Proxy::with(table(routes), |config| config.limits.stall = SHORT);
    let mut client = proxy
        .send(with_body("POST", "ab").trim_end_matches('b'))
        .await;
    assert!(client.rest().await.starts_with("HTTP/1.1 408"));
}

#[tokio::test]
async fn a_client_that_stops_reading_releases_its_backend() {
    let (server, backend) = Manual::new("a").await;
    let routes = vec![route("", &[&backend])];
    let proxy = Proxy::with(table(routes), |config| config.limits.stall = SHORT);
    let _http1 = proxy.send(&get("/", "")).await;
    let mut http2 = proxy.http2().await;
    let _response =
        http2.send_request(http::Request::get("http://a.test/").body(full("")).unwrap());
    for _ in 0..2 {
        let mut server = server.request().await;
        server.send("HTTP/1.1 200 OK\r\n\r\n").await;
        let (block, mut blocks) = (vec![b'a'; 1 << 16], 0);
        while soon(server.0.write_all(&block)).await.is_ok() {
            blocks += 1;
            assert!(blocks < 2000, "the router buffers the response");
        }
    }
    assert!(!http2.is_closed(), "only the stream is reset");
}

#[tokio::test]
async fn a_stream_may_wait_while_its_connection_makes_progress() {
    let (server, backend) = Manual::new("a").await;
    let routes = vec![route("/slow", &[&backend]), route("", &[&echo("b").await])];
    let proxy = Proxy::with(table(routes), |config| config.limits.stall = SHORT * 5);
    let mut client = proxy.http2().await;
    // This response exceeds the client's stream window.
    let large = http::Request::post("http://a.test/").body(full(&"a".repeat(3 << 20)));
    let (mut sent_at, mut machine_stalled) = (Instant::now(), false);
    let waiting = soon(client.send_request(large.unwrap())).await.unwrap();
    let _other = client.send_request(
        http::Request::get("http://a.test/slow")
            .body(full(""))
            .unwrap(),
    );
    let mut server = server.request().await;
    server.send("HTTP/1.1 200 OK\r\n\r\n").await;
    for _ in 0..21 {
        server.send("a").await;
        tokio::time::sleep(SHORT / 3).await;
        machine_stalled |= std::mem::replace(&mut sent_at, Instant::now()).elapsed() > SHORT * 2;
    }
    let received = soon(waiting.into_body().collect()).await;
    // The connection makes no progress while the machine stalls, so a reset is then correct.
    assert!(received.is_ok() || machine_stalled || sent_at.elapsed() > SHORT * 2);
}

#[tokio::test]
async fn a_backend_that_stalls_within_a_body_times_out() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![Route {
        timeout: Some(SHORT * 3),
        ..route("", &[&backend])
    }]);
    // On a stalled machine, the response head can time out instead.
    soon(async {
        loop {
            let mut client = proxy.send(&get("/", "")).await;
            let mut server = server.request().await;
            server
                .send("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\npart")
                .await;
            if client.head().await.status() != 504 {
                assert_eq!(client.rest().await, "part");
                break;
            }
        }
    })
    .await;
}

#[tokio::test]
async fn bodies_above_the_limit_are_refused() {
    for h2c in [false, true] {
        let proxy = Proxy::new(vec![Route {
            max_body: Some(4),
            h2c,
            ..route("", &[&echo("a").await])
        }]);
        let chunked =
            get("/", "transfer-encoding: chunked\r\n") + "3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        for (request, status) in [
            (with_body("POST", "abcd"), 200),
            (with_body("POST", &"a".repeat(1 << 20)), 413),
            (chunked.replace("GET", "POST"), 413),
        ] {
            assert_eq!(proxy.send(&request).await.receive().await.status(), status);
        }
    }
}

#[tokio::test]
async fn the_oldest_idle_connection_makes_room() {
    let routes = vec![route("", &[&echo("a").await])];
    let proxy = Proxy::with(table(routes), |config| config.limits.connections = 8);
    let mut stalled = Vec::new();
    for _ in 0..50 {
        stalled.push(proxy.send("GET /").await);
    }
    assert_eq!(proxy.get("/", "").await.status(), 200);
    assert_eq!(stalled[0].rest().await, "");
    stalled[49].send(" HTTP/1.1\r\nhost: a.test\r\n\r\n").await;
    assert_eq!(stalled[49].receive().await.status(), 200);
}

#[tokio::test]
async fn one_address_cannot_occupy_all_connections() {
    let (server, backend) = Manual::new("a").await;
    let routes = vec![route("/slow", &[&backend]), route("", &[&echo("b").await])];
    let proxy = Proxy::with(table(routes), |config| config.limits.connections = 8);
    let mut open = Vec::new();
    for _ in 0..8 {
        open.push((proxy.send(&get("/slow", "")).await, server.request().await));
    }
    let mut other = proxy.connect_from(2).await;
    other.send(&get("/slow", "")).await;
    let _served = server.request().await;
    assert_eq!(open[0].0.rest().await, "");
    assert_eq!(proxy.connect_from(1).await.rest().await, "");
}

/// Connects with a window of one byte for each stream.
async fn narrow_http2(
    proxy: &Proxy,
) -> hyper::client::conn::http2::SendRequest<super::harness::TestBody> {
    let stream = hyper_util::rt::TokioIo::new(TcpStream::connect(proxy.http).await.unwrap());
    let mut builder =
        hyper::client::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
    let (client, connection) = builder
        .initial_stream_window_size(1)
        .handshake(stream)
        .await
        .unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn unread_http2_responses_count_toward_the_limit() {
    let (server, backend) = Manual::new("a").await;
    let routes = vec![route("", &[&backend])];
    let proxy = Proxy::with(table(routes), |config| config.limits.connections = 2);
    let mut client = narrow_http2(&proxy).await;
    tokio::spawn(async move {
        let response = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 3000\r\n\r\n{}",
            "a".repeat(3000)
        );
        loop {
            server.request().await.send(&response).await;
        }
    });
    let mut unread = Vec::new();
    loop {
        let request = http::Request::get("http://a.test/").body(full(""));
        match soon(client.send_request(request.unwrap())).await {
            Ok(response) if response.status() == 200 => unread.push(response),
            _ => break,
        }
    }
    assert_eq!(unread.len(), 2 * 64 * 1024 / 3000 + 1);
}

#[tokio::test]
async fn an_unread_last_frame_times_out() {
    let proxy = Proxy::with(table(Vec::new()), |config| config.limits.stall = SHORT);
    let mut client = narrow_http2(&proxy).await;
    let request = http::Request::get("http://a.test/").body(full(""));
    let _unread = client.send_request(request.unwrap()).await.unwrap();
    soon(async {
        while !client.is_closed() {
            tokio::time::sleep(SHORT / 10).await;
        }
    })
    .await;
}

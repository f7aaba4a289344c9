//! TLS, ACME challenges, HTTP/2, gRPC and WebSockets.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::harness::{Manual, Peer, Proxy, SHORT, echo, full, get, http2, route, soon, table};
use crate::table::{Certificate, Challenge, Route, Secret, Table};

fn certificate(host: &str) -> Certificate {
    let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    Certificate {
        host: host.into(),
        chain: Secret(generated.cert.pem()),
        key: Secret(generated.signing_key.serialize_pem()),
    }
}

/// Connects with TLS, and accepts only `expected`.
async fn tls(
    proxy: &Proxy,
    name: &str,
    alpn: &str,
    expected: &Certificate,
) -> Option<TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(expected.chain.0.as_bytes());
    roots.add(root.unwrap()).unwrap();
    let mut config = rustls::ClientConfig::builder()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![alpn.into()];
    let stream = TcpStream::connect(proxy.https).await.unwrap();
    let connect =
        TlsConnector::from(Arc::new(config)).connect(name.to_owned().try_into().unwrap(), stream);
    soon(connect).await.ok()
}

#[tokio::test]
async fn the_server_name_selects_the_certificate() {
    let [exact, wildcard, renewed] = ["a.test", "*.a.test", "a.test"].map(certificate);
    let mut table = Table {
        certificates: vec![exact.clone(), wildcard.clone()],
        ..table(vec![route("", &[&echo("a").await])])
    };
    let proxy = Proxy::with(table.clone(), |_| {});
    assert!(tls(&proxy, "b.a.test", "h2", &wildcard).await.is_some());
    assert!(tls(&proxy, "b.test", "h2", &exact).await.is_none());
    let mut client = Peer::new(tls(&proxy, "a.test", "http/1.1", &exact).await.unwrap());
    table.certificates[0] = renewed.clone();
    proxy.router.set_table(table);
    client.send(&get("/", "")).await;
    assert_eq!(
        client.receive().await.echoed().header("x-forwarded-proto"),
        Some("https")
    );

    let mut client = http2(tls(&proxy, "a.test", "h2", &renewed).await.unwrap()).await;
    let body = "a".repeat(1 << 20);
    let requests = (0..4).map(|_| {
        let request = Request::post("https://a.test/x").body(full(&body));
        client.send_request(request.unwrap())
    });
    for response in requests.collect::<Vec<_>>() {
        let response = soon(response).await.unwrap().into_body();
        let text = soon(response.collect()).await.unwrap().to_bytes();
        assert!(text.starts_with(b"POST /x\nhost: a.test\n") && text.ends_with(body.as_bytes()));
    }
}

#[tokio::test]
async fn challenges_are_answered_before_redirects() {
    let [regular, challenge] = ["a.test"; 2].map(certificate);
    let http = Challenge::Http {
        host: "a.test".into(),
        token: "t".into(),
        response: "t.key".into(),
    };
    let secure = Route {
        https: true,
        ..route("", &[])
    };
    let table = Table {
        certificates: vec![regular.clone()],
        challenges: vec![http, Challenge::TlsAlpn(challenge.clone())],
        ..table(vec![secure])
    };
    let proxy = Proxy::with(table, |_| {});
    assert_eq!(
        proxy.get("/.well-known/acme-challenge/t", "").await.body,
        "t.key"
    );
    assert_eq!(
        proxy
            .get("/.well-known/acme-challenge/u", "")
            .await
            .status(),
        301
    );
    let validation = tls(&proxy, "a.test", "acme-tls/1", &challenge)
        .await
        .unwrap();
    assert_eq!(
        validation.get_ref().1.alpn_protocol(),
        Some(&b"acme-tls/1"[..])
    );
    assert_eq!(Peer::new(validation).rest().await, "");
    assert!(tls(&proxy, "a.test", "h2", &regular).await.is_some());
}

#[tokio::test]
async fn grpc_keeps_its_trailers_and_may_pause() {
    let grpc = Route {
        h2c: true,
        ..route("", &[&echo("a").await])
    };
    let proxy = Proxy::with(table(vec![grpc]), |config| config.limits.stall = SHORT);
    let mut client = proxy.http2().await;
    let mut peers = Vec::new();
    for pause in [SHORT * 2, SHORT / 100] {
        let message = stream::once(async move {
            tokio::time::sleep(pause).await;
            Ok(Frame::data(Bytes::from("message")))
        });
        let request = Request::post("http://a.test/a.B/C")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(BodyExt::boxed(StreamBody::new(message)));
        let response = soon(client.send_request(request.unwrap())).await.unwrap();
        peers.push(response.headers()["peer"].clone());
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
        assert!(body.to_bytes().ends_with(b"\n\nmessage"));
    }
    assert_eq!(peers[0], peers[1]);
}

#[tokio::test]
async fn a_cancelled_http2_upload_does_not_look_complete() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let (cancel, cancelled) = tokio::sync::oneshot::channel::<()>();
    let failure = stream::once(async {
        let _ = cancelled.await;
        Err(std::io::ErrorKind::Other.into())
    });
    let body = stream::iter([Ok(Frame::data(Bytes::from("part")))]).chain(failure);
    let request = Request::post("http://a.test/").body(BodyExt::boxed(StreamBody::new(body)));
    let mut client = proxy.http2().await;
    let _response = client.send_request(request.unwrap());
    let mut server = server.request().await;
    assert_eq!(
        [server.line().await, server.line().await],
        ["4\r\n", "part\r\n"]
    );
    drop(cancel);
    assert_eq!(server.rest().await, "");
}

#[tokio::test]
async fn a_refused_http2_upload_is_not_reset() {
    let proxy = Proxy::new(Vec::new());
    let began = std::time::Instant::now();
    let (sent, all_sent) = tokio::sync::oneshot::channel();
    let frame = || Ok(Frame::data(Bytes::from(vec![0; 100_000])));
    let last = stream::once(async move {
        sent.send(()).unwrap();
        frame()
    });
    let body = stream::repeat_with(frame).take(10).chain(last);
    let request = Request::post("http://a.test/").body(BodyExt::boxed(StreamBody::new(body)));
    let mut client = proxy.http2().await;
    let response = soon(client.send_request(request.unwrap())).await.unwrap();
    assert_eq!(response.status(), 404);
    // A stalled machine can exceed the time for which the router discards the body.
    assert!(soon(all_sent).await.is_ok() || began.elapsed() >= crate::limits::LINGER);
}

#[tokio::test]
async fn a_websocket_outlives_its_route_and_a_shutdown() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let upgrade = get(
        "/",
        "connection: keep-alive, Upgrade\r\nupgrade: websocket\r\n",
    );
    let mut client = proxy.send(&format!("{upgrade}early\n")).await;
    let mut server = server.accept().await;
    assert_eq!(server.head().await.header("Upgrade"), Some("websocket"));
    server
        .send("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nhello\n")
        .await;
    let response = client.head().await;
    assert_eq!(response.header("upgrade"), Some("websocket"));
    assert_eq!(response.header("connection"), Some("upgrade"));
    assert_eq!(
        [client.line().await, server.line().await],
        ["hello\n", "early\n"]
    );
    for _ in 0..2 {
        assert_eq!(proxy.router.take_active(), ["web"]);
    }

    proxy.router.set_table(table(Vec::new()));
    assert!(proxy.router.status().busy.is_empty());
    proxy.router.shutdown();
    client.send("ping\n").await;
    assert_eq!(server.line().await, "ping\n");
    drop(server);
    assert_eq!(client.rest().await, "");
    drop(client);
    soon(proxy.router.stopped()).await;
}

#[tokio::test]
async fn a_tunnel_needs_a_request_and_a_101() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("/ws", &[&backend])]);
    let upgrade = get("/ws", "connection: upgrade\r\nupgrade: websocket\r\n");
    let mut client = proxy.send(&upgrade).await;
    let mut server = server.request().await;
    server.send(super::harness::OK).await;
    assert_eq!(client.receive().await.status(), 200);
    client.send(&get("/private", "")).await;
    assert_eq!(client.receive().await.status(), 404);
    client.send(&get("/ws", "")).await;
    server.receive().await;
    server.send("HTTP/1.1 101 OK\r\n\r\n").await;
    assert_eq!(client.receive().await.status(), 502);
}

#[tokio::test]
async fn a_probe_returns_the_status() {
    let backend = echo("a").await;
    for h2c in [false, true] {
        let stream = TcpStream::connect(backend.address).await.unwrap();
        let probe = tokio::spawn(crate::probe(stream, "a.test", "/up?full", h2c, false));
        assert_eq!(soon(probe).await.unwrap().unwrap(), 200);
    }
}

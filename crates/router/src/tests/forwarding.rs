//! Matching, headers and framing.

use std::fmt::Write;

use proptest::prelude::*;

use super::harness::{Manual, OK, Proxy, echo, get, route, table, with_body};
use crate::table::Route;

const CHUNKED: &str = "POST / HTTP/1.1\r\nhost: a.test\r\ntransfer-encoding: chunked\r\n\r\n";

#[tokio::test]
async fn the_exact_host_and_the_longest_path_win() {
    let mut routes = Vec::new();
    for (id, host, path) in [
        ("root", "a.test", ""),
        ("api", "a.test", "/api"),
        ("v2", "a.test", "/api/v2"),
        ("any", "*.test", "/"),
        ("below", "*.b.test", "/x"),
    ] {
        routes.push(Route {
            host: host.into(),
            strip: id == "v2",
            ..route(path, &[&echo(id).await])
        });
    }
    let proxy = Proxy::new(routes);
    for (host, path, backend, forwarded) in [
        ("a.test", "/apis", "root", "/apis"),
        ("A.Test.:80", "/api?q=/../x", "api", "/api?q=/../x"),
        ("a.test", "/x/%2e%2e/%61pi//a%2Fb", "api", "/api//a%2Fb"),
        ("a.test", "/api/v2", "v2", "/"),
        ("a.test", "/api/v2/users?a", "v2", "/users?a"),
        ("a.test", "http://a.test/api/..", "root", "/"),
        ("c.d.b.test", "/x", "below", "/x"),
        ("c.b.test", "/y", "any", "/y"),
    ] {
        let request = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n");
        let response = proxy.send(&request).await.receive().await;
        assert_eq!(response.header("backend"), Some(backend), "{host}{path}");
        assert!(
            response.body.starts_with(&format!("GET {forwarded}\n")),
            "{response:?}"
        );
        let prefix = (backend == "v2").then_some("/api/v2");
        assert_eq!(response.echoed().header("x-forwarded-prefix"), prefix);
    }
    let mut other = proxy.send("GET / HTTP/1.1\r\nhost: test\r\n\r\n").await;
    assert_eq!(other.receive().await.status(), 404);
}

#[tokio::test]
async fn hop_by_hop_and_forged_headers_are_removed() {
    let proxy = Proxy::new(vec![route("", &[&echo("a").await])]);
    let headers = "connection: x-hop, x-forwarded-for, upgrade\r\nx-hop: 1\r\nupgrade: h2c\r\n\
        x-forwarded-for: 192.0.2.1\r\nx_forwarded_for: 1\r\nx-forwarded-host: b\r\nproxy: 1\r\n\
        forwarded: for=x\r\nx-real-ip: 1\r\nx.real.ip: 1\r\ncookie: a=1\r\ncookie: b=2\r\naccept: */*\r\n";
    let head = proxy.get("/", headers).await.echoed().head;
    assert_eq!(
        head.split_once("\nx-request-id: ").unwrap().0,
        "GET /\nhost: a.test\naccept: */*\ncookie: a=1; b=2\nx-forwarded-for: 127.0.0.1\n\
         x-real-ip: 127.0.0.1\nx-forwarded-proto: http\nx-forwarded-host: a.test\nx-forwarded-port: 80"
    );
}

#[tokio::test]
async fn connections_survive_a_table_swap() {
    let routes = vec![route("", &[&echo("a").await])];
    let proxy = Proxy::new(routes.clone());
    let mut client = proxy.send(&get("/", "")).await;
    let first = client.receive().await;
    proxy.router.set_table(table(routes));
    client.send(&get("/", "")).await;
    assert_eq!(client.receive().await.header("peer"), first.header("peer"));
    proxy.router.set_table(table(Vec::new()));
    client.send(&get("/", "")).await;
    assert_eq!(client.receive().await.status(), 404);
}

#[tokio::test]
async fn ambiguous_requests_are_refused() {
    let proxy = Proxy::new(vec![route("", &[&echo("a").await])]);
    for rest in [
        "content-length: 5\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\nContent-Length: 5\r\n\r\n0\r\n\r\n",
        "content-length: 1\r\ncontent-length: 2\r\n\r\nab",
        "content-length: +1\r\n\r\na",
        "content-length : 1\r\n\r\na",
        "transfer-encoding: gzip, chunked\r\n\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\n",
        "transfer-encoding: identity\r\n\r\n",
        "transfer-encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\n1\na\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\n1\r\nab\r\n0\r\n\r\n",
        "transfer-encoding: chunked\r\n\r\nfffffffffffffffff\r\n",
    ] {
        let request = format!("POST / HTTP/1.1\r\nhost: a.test\r\n{rest}{}", get("/", ""));
        let mut client = proxy.send(&request).await;
        assert_eq!(client.receive().await.status(), 400, "{rest:?}");
        assert_eq!(client.rest().await, "", "{rest:?}");
        let mut pipelined = proxy.send(&(get("/", "") + &request)).await;
        assert_eq!(pipelined.receive().await.status(), 200);
        assert_eq!(pipelined.receive().await.status(), 400, "{rest:?}");
    }
    for (head, status) in [
        ("GET / HTTP/1.1", 400),
        ("GET / HTTP/1.1\r\nhost: a.test\r\nhost: a.test", 400),
        ("GET / HTTP/1.1\r\nhost: a.test:@b.test", 400),
        ("GET http://b.test/ HTTP/1.1\r\nhost: a.test", 400),
        ("GET /%zz HTTP/1.1\r\nhost: a.test", 400),
        ("CONNECT a.test:80 HTTP/1.1\r\nhost: a.test", 501),
        (&format!("GET / HTTP/1.1\r\na: {}", "a".repeat(70_000)), 431),
    ] {
        let response = proxy.send(&format!("{head}\r\n\r\n")).await.receive().await;
        assert_eq!(response.status(), status, "{head:.60}");
    }
}

#[test]
fn pipelined_requests_keep_their_boundaries() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let proxy = Proxy::new(vec![route("", &[&runtime.block_on(echo("a"))])]);
    let pieces = vec![
        "a",
        "\r\n",
        "0\r\n\r\n",
        "GET / HTTP/1.1\r\nhost: a.test\r\n\r\n",
    ];
    let chunks = prop::collection::vec(prop::sample::select(pieces), 0..5);
    let requests = prop::collection::vec((chunks, any::<bool>()), 1..4);
    proptest!(ProptestConfig::with_cases(64), |(requests in requests, step in 1..200_usize)| {
        let mut wire = String::new();
        for (index, (chunks, chunked)) in requests.iter().enumerate() {
            if *chunked && index == 0 {
                wire += CHUNKED;
                for chunk in chunks {
                    write!(wire, "{:x};a=b\r\n{chunk}\r\n", chunk.len()).unwrap();
                }
                wire += "0\r\nx-real-ip: forged\r\n\r\n";
            } else {
                wire += &with_body("POST", &chunks.concat());
            }
        }
        wire += &get("/last", "connection: close\r\n");
        runtime.block_on(async {
            let mut client = proxy.connect_from(1).await;
            for piece in wire.as_bytes().chunks(step) {
                client.send(str::from_utf8(piece).unwrap()).await;
                tokio::task::yield_now().await;
            }
            for (chunks, _) in &requests {
                assert_eq!(client.receive().await.echoed().body, chunks.concat());
            }
            assert!(client.receive().await.body.starts_with("GET /last\n"));
            assert_eq!(client.rest().await, "");
        });
    });
}

#[tokio::test]
async fn large_bodies_pass_in_both_directions() {
    let proxy = Proxy::new(vec![route("", &[&echo("a").await])]);
    let body = "0123456789".repeat(500_000);
    let response = proxy.send(&with_body("PUT", &body)).await.receive().await;
    assert!(response.echoed().body == body);
}

#[tokio::test]
async fn bodies_stream_while_the_other_direction_is_open() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let expecting = CHUNKED.replace("\r\n\r\n", "\r\nexpect: 100-continue\r\n\r\n");
    let mut client = proxy.send(&expecting).await;
    assert_eq!(client.head().await.status(), 100);
    let mut server = server.request().await;
    server.send("HTTP/1.1 103 Early Hints\r\n\r\n").await;
    server
        .send("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
        .await;
    assert_eq!(client.head().await.status(), 200);
    client.send("2\r\nup\r\n").await;
    assert_eq!(
        [server.line().await, server.line().await],
        ["2\r\n", "up\r\n"]
    );
    server.send("4\r\ndown\r\n").await;
    assert_eq!(
        [client.line().await, client.line().await],
        ["4\r\n", "down\r\n"]
    );
    drop(server);
    assert_eq!(
        client.rest().await,
        "",
        "a truncated body must not look complete"
    );
}

#[tokio::test]
async fn surplus_bytes_from_a_backend_reach_no_other_request() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let mut client = proxy.send(&get("/", "").replace("GET", "HEAD")).await;
    let mut first = server.request().await;
    first.send(OK).await;
    assert_eq!(client.head().await.header("content-length"), Some("2"));
    assert_eq!(first.rest().await, "");
    client.send(&get("/", "connection: close\r\n")).await;
    server
        .request()
        .await
        .send("HTTP/1.0 200 OK\r\n\r\nuntil close")
        .await;
    assert!(client.rest().await.ends_with("until close\r\n0\r\n\r\n"));
}

#[tokio::test]
async fn an_unexpected_body_is_the_last_request_of_its_connection() {
    let proxy = Proxy::new(vec![route("", &[&echo("a").await])]);
    for method in ["GET", "OPTIONS", "DELETE", "POST"] {
        let response = proxy.send(&with_body(method, "body")).await.receive().await;
        let expected = (method != "POST").then_some("close");
        assert_eq!(response.echoed().header("connection"), expected, "{method}");
    }
}

#[tokio::test]
async fn a_connection_is_reused_only_after_a_complete_body() {
    let proxy = Proxy::new(vec![route("", &[&echo("a").await])]);
    let mut client = proxy.connect_from(1).await;
    for _ in 0..3 {
        client.send(&format!("{CHUNKED}1\r\na\r\n0\r\n\r\n")).await;
        assert_eq!(client.receive().await.echoed().body, "a");
    }
    client.send(&CHUNKED.replace("a.test", "b.test")).await;
    assert_eq!(client.receive().await.header("connection"), Some("close"));
}

//! Retries, holding, draining and shutdown.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::harness::{
    Manual, OK, Proxy, SHORT, echo, get, refusing, route, serve_echo, soon, table, with_body,
};
use crate::table::{Backend, Route};

#[tokio::test]
async fn an_unsent_request_goes_to_another_backend() {
    let (_socket, down) = refusing();
    let proxy = Proxy::new(vec![route("", &[&down, &echo("a").await])]);
    for _ in 0..20 {
        let response = proxy.send(&with_body("POST", "body")).await.receive().await;
        assert_eq!(response.echoed().body, "body");
    }
}

#[tokio::test]
async fn a_sent_request_is_retried_only_if_that_is_safe() {
    let large = "a".repeat(65 * 1024);
    for (method, body, answer, status) in [
        ("PUT", "body", "", 200),
        ("POST", "body", "", 502),
        ("PUT", &large, "", 502),
        ("PUT", "body", "HTTP/1.1 2", 502),
    ] {
        let (server, backend) = Manual::new("a").await;
        let proxy = Proxy::new(vec![route("", &[&backend])]);
        let mut client = proxy.send(&with_body(method, body)).await;
        let mut first = server.request().await;
        proxy
            .router
            .set_table(table(vec![route("", &[&backend, &echo("b").await])]));
        first.send(answer).await;
        drop(first);
        let response = client.receive().await;
        assert_eq!(response.status(), status, "{method} {answer}");
        assert!(status != 200 || response.echoed().body == body);
    }
}

#[tokio::test]
async fn a_post_is_retried_if_an_http2_backend_has_not_processed_it() {
    const SETTINGS: &str = "\0\0\0\x04\0\0\0\0\0";
    let go_away = |last_stream| format!("\0\0\x08\x07\0\0\0\0\0\0\0\0{last_stream}\0\0\0\0");
    let reset = |code| format!("\0\0\x04\x03\0\0\0\0\x01\0\0\0{code}");
    for (frame, status) in [
        (go_away('\0'), 200),
        (go_away('\x01'), 502),
        (reset('\x07'), 200),
        (reset('\x02'), 502),
    ] {
        let (server, backend) = Manual::new("a").await;
        let h2c = |backend: &Backend| {
            vec![Route {
                h2c: true,
                ..route("", &[backend])
            }]
        };
        let proxy = Proxy::new(h2c(&backend));
        let mut client = proxy.send(&with_body("POST", "message")).await;
        let (mut server, mut received) = (server.accept().await, Vec::new());
        while !received.ends_with(b"message") {
            received.push(soon(server.0.read_u8()).await.unwrap());
        }
        proxy.router.set_table(table(h2c(&echo("b").await)));
        server.send(&format!("{SETTINGS}{frame}")).await;
        server.0.shutdown().await.unwrap();
        let response = client.receive().await;
        assert_eq!(response.status(), status, "{frame:?}");
        assert!(status != 200 || response.echoed().body == "message");
    }
}

#[tokio::test]
async fn a_backend_that_answers_nothing_is_avoided_until_it_answers() {
    for h2c in [false, true] {
        let (server, hung) = Manual::new("hung").await;
        let routes = |backends: &[&Backend]| {
            table(vec![Route {
                h2c,
                ..route("", backends)
            }])
        };
        let proxy = Proxy::with(routes(&[&hung]), |config| {
            config.threads = 2;
            config.limits.silence = SHORT;
        });
        let post = with_body("POST", "body");
        let waiting = [proxy.send(&post).await, proxy.send(&post).await];
        proxy.until(|status| status.silent == ["hung"]).await;

        proxy.router.set_table(routes(&[&hung, &echo("b").await]));
        for _ in 0..30 {
            assert_eq!(proxy.get("/", "").await.header("backend"), Some("b"));
        }

        serve_echo(server, "hung");
        for mut client in waiting {
            assert_eq!(client.receive().await.header("backend"), Some("hung"));
        }
        proxy.until(|status| status.silent.is_empty()).await;
    }
}

#[tokio::test]
async fn any_answer_to_a_ping_clears_a_backend_with_slow_requests() {
    let (server, backend) = Manual::new("a").await;
    let routes = table(vec![route("", &[&backend])]);
    let proxy = Proxy::with(routes, |config| config.limits.silence = SHORT);
    let poll = get("/poll", "");
    let _first = (proxy.send(&poll).await, server.request().await);
    let _second = (proxy.send(&poll).await, server.request().await);
    proxy.until(|status| status.silent == ["a"]).await;

    let mut ping = server.accept().await;
    let head = ping.head().await.head;
    assert!(
        head.starts_with("OPTIONS * HTTP/1.1\r\nhost: a.test\r\n"),
        "{head}"
    );
    ping.send("HTTP/1.1 501 Not Implemented\r\n\r\n").await;
    proxy.until(|status| status.silent.is_empty()).await;
}

#[tokio::test]
async fn a_request_is_sent_at_most_three_times() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let mut client = proxy.send(&get("/", "")).await;
    for _ in 0..3 {
        server.request().await;
    }
    assert_eq!(client.receive().await.status(), 502);
}

#[tokio::test]
async fn requests_are_held_until_a_backend_is_ready() {
    let proxy = Proxy::with(table(vec![route("", &[])]), |config| config.limits.held = 1);
    let mut held = proxy.send(&with_body("POST", "body")).await;
    proxy.until(|status| status.wanted == ["web"]).await;
    assert_eq!(proxy.get("/", "").await.status(), 503);
    proxy
        .router
        .set_table(table(vec![route("", &[&echo("a").await])]));
    assert_eq!(held.receive().await.echoed().body, "body");
    proxy.until(|status| status.wanted.is_empty()).await;
}

#[tokio::test]
async fn holding_and_waiting_for_a_response_time_out() {
    let (_socket, down) = refusing();
    let (_server, silent) = Manual::new("a").await;
    let slow = Route {
        timeout: Some(SHORT),
        ..route("/slow", &[&silent])
    };
    let routes = vec![route("", &[]), route("/down", &[&down]), slow];
    let proxy = Proxy::with(table(routes), |config| config.limits.hold = SHORT);
    for (path, status) in [("/", 503), ("/down", 502), ("/slow", 504)] {
        assert_eq!(proxy.get(path, "").await.status(), status);
    }
}

#[tokio::test]
async fn a_removed_backend_is_busy_until_its_response_ends() {
    let (server, backend) = Manual::new("old").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let mut events = proxy.send(&get("/", "")).await;
    let mut stream = server.request().await;
    stream
        .send("HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\r\n")
        .await;
    events.head().await;
    let mut client = proxy.send(&get("/", "")).await;
    let mut open = server.request().await;
    open.send(&OK[..OK.len() - 1]).await;
    client.head().await;
    assert!(proxy.router.status().busy.is_empty());

    let routes = vec![route("", &[&echo("new").await])];
    for _ in 0..2 {
        proxy.router.set_table(table(routes.clone()));
        assert_eq!(proxy.router.status().busy, ["old"]);
    }
    assert_eq!(proxy.get("/", "").await.header("backend"), Some("new"));
    open.send("k").await;
    proxy.until(|status| status.busy.is_empty()).await;
}

#[tokio::test]
async fn a_client_that_leaves_cancels_its_request() {
    let (server, backend) = Manual::new("a").await;
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    assert!(proxy.router.take_active().is_empty());
    let client = proxy.send(&get("/", "")).await;
    let mut open = server.request().await;
    for _ in 0..2 {
        assert_eq!(proxy.router.take_active(), ["web"]);
    }
    proxy.router.set_table(table(vec![route("", &[])]));
    drop(client);
    assert_eq!(open.rest().await, "");
    proxy.until(|status| status.busy.is_empty()).await;
    assert!(proxy.router.take_active().is_empty());
}

#[tokio::test]
async fn a_shutdown_announces_the_close_to_clients() {
    let routes = vec![route("", &[&echo("a").await])];
    let proxy = Proxy::with(table(routes), |config| {
        config.threads = 2;
        config.limits.shutdown_idle = config.limits.idle;
    });
    let mut client = proxy.send(&get("/", "")).await;
    client.receive().await;
    let mut http2 = proxy.http2().await;
    let request = http::Request::get("http://a.test/").body(super::harness::full(""));
    http2.send_request(request.unwrap()).await.unwrap();
    proxy.router.shutdown();
    soon(async {
        loop {
            client.send(&get("/", "")).await;
            let response = client.receive().await;
            assert_eq!(response.status(), 200);
            if response.header("connection") == Some("close") {
                break;
            }
        }
    })
    .await;
    drop(client);
    soon(proxy.router.stopped()).await;
}

#[tokio::test]
async fn a_request_to_a_canary_activates_the_sleeping_service() {
    let sleeping = |id: &str, weight| Route {
        id: id.into(),
        weight: Some(weight),
        ..route("", &[])
    };
    let proxy = Proxy::new(vec![
        sleeping("main", 95),
        sleeping("off", 0),
        route("", &[&echo("a").await]),
    ]);
    assert_eq!(proxy.get("/", "").await.status(), 200);
    assert_eq!(proxy.router.take_active(), ["main", "web"]);
}

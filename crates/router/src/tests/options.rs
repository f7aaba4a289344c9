//! Response headers, rates, the catch-all host, hidden passwords and TLS to backends.

use std::time::Duration;

use tokio::net::TcpStream;

use super::harness::{Manual, Proxy, echo, get, route, soon, table, with_body};
use crate::table::{Backend, Cidr, Rate, Route, Secret, Table};

#[tokio::test]
async fn response_headers_are_replaced_and_hsts_needs_https() {
    let routes = vec![Route {
        headers: vec![
            ("backend".into(), "b".into()),
            ("peer".into(), String::new()),
        ],
        hsts: Some("max-age=1".into()),
        ..route("", &[&echo("a").await])
    }];
    let trusted_proxies = vec![Cidr {
        address: [127, 0, 0, 1].into(),
        prefix: 32,
    }];
    let proxy = Proxy::with(
        Table {
            trusted_proxies,
            ..table(routes)
        },
        |_| {},
    );

    for (proto, is_secure) in [
        ("http", false),
        ("ws", false),
        ("https", true),
        ("wss", true),
    ] {
        let response = proxy
            .get("/", &format!("x-forwarded-proto: {proto}\r\n"))
            .await;
        assert_eq!(response.header("backend"), Some("b"));
        assert_eq!(response.header("peer"), None);
        assert_eq!(
            response.header("strict-transport-security"),
            is_secure.then_some("max-age=1")
        );
        let port = if is_secure { "443" } else { "80" };
        assert_eq!(response.echoed().header("x-forwarded-port"), Some(port));
    }
}

#[tokio::test]
async fn a_rate_limits_one_client_on_one_route_across_tables() {
    let backend = echo("a").await;
    let rate = Some(Rate {
        interval: Duration::from_hours(1),
        burst: 1,
    });
    let routes = vec![
        Route {
            rate,
            ..route("/login", &[&backend])
        },
        route("", &[&backend]),
    ];
    let proxy = Proxy::new(routes.clone());
    assert_eq!(proxy.get("/login", "").await.status(), 200);

    proxy.router.set_table(table(routes));
    let refused = proxy.get("/login", "x-forwarded-for: 192.0.2.1\r\n").await;
    assert_eq!(refused.status(), 429);
    assert!(refused.header("retry-after").is_some());
    assert_eq!(proxy.get("//login", "").await.status(), 400);
    assert_eq!(proxy.get("/", "").await.status(), 200);

    let mut other = proxy.connect_from(2).await;
    other.send(&get("/login", "")).await;
    assert_eq!(other.receive().await.status(), 200);
}

#[tokio::test]
async fn the_catch_all_gets_only_hosts_without_routes() {
    let backend = echo("a").await;
    let routes = [("*", ""), ("a.test", "/api"), ("*.b.test", "/api")];
    let routes = routes.map(|(host, path)| Route {
        host: host.into(),
        ..route(path, &[&backend])
    });
    let proxy = Proxy::new(routes.into());

    for (host, status) in [
        ("c.test", 200),
        ("192.0.2.1:80", 200),
        ("[::1]", 200),
        ("[::1]:80", 200),
        ("a.test", 404),
        ("x.b.test", 404),
        ("[a]", 400),
        ("a:1:2", 400),
    ] {
        let mut client = proxy.send(&get("/", "").replace("a.test", host)).await;
        assert_eq!(client.receive().await.status(), status, "{host}");
    }
}

#[tokio::test]
async fn a_password_is_forwarded_unless_it_is_hidden() {
    for hide_password in [false, true] {
        let auth = Some(Secret(format!("a:{}", bcrypt::hash("b", 4).unwrap())));
        let proxy = Proxy::new(vec![Route {
            auth,
            hide_password,
            ..route("", &[&echo("a").await])
        }]);

        let response = proxy.get("/", "authorization: Basic YTpi\r\n").await;
        assert_eq!(
            response.echoed().header("authorization").is_none(),
            hide_password
        );
    }
}

#[tokio::test]
async fn a_backend_may_speak_tls_with_any_certificate() {
    // The backend is another router, which presents a self-signed certificate.
    let server = Proxy::new(vec![route("", &[&echo("a").await])]);
    let backend = Backend {
        id: "tls".into(),
        address: server.https,
        tls: Some("a.test".into()),
    };
    let body = "a".repeat(1 << 20);

    for h2c in [false, true] {
        let proxy = Proxy::new(vec![Route {
            h2c,
            ..route("", &[&backend])
        }]);
        for _ in 0..2 {
            let echoed = proxy
                .send(&with_body("POST", &body))
                .await
                .receive()
                .await
                .echoed();
            assert_eq!(echoed.header("x-forwarded-proto"), Some("https"));
            assert_eq!(echoed.body.len(), body.len());
        }

        let stream = TcpStream::connect(server.https).await.unwrap();
        assert_eq!(
            soon(crate::probe(stream, "a.test", "/", h2c, true))
                .await
                .unwrap(),
            200
        );
    }
}

#[tokio::test]
async fn a_failed_handshake_is_named() {
    let (server, backend) = Manual::new("a").await;
    let backend = Backend {
        tls: Some("*".into()),
        ..backend
    };
    let proxy = Proxy::new(vec![route("", &[&backend])]);
    let mut client = proxy.send(&get("/", "")).await;
    for _ in 0..3 {
        server.accept().await;
    }

    assert!(client.receive().await.body.contains("TLS handshake"));
}

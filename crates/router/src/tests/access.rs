//! Logins, address lists, trusted proxies, redirects, sticky sessions and the access log.

use std::os::unix::net::UnixStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::harness::{Peer, Proxy, echo, get, route, table};
use crate::table::{Cidr, Route, Secret, Table};

fn range(address: &str, prefix: u8) -> Vec<Cidr> {
    let address = address.parse().unwrap();
    vec![Cidr { address, prefix }]
}

#[tokio::test]
async fn a_login_protects_its_path_in_every_spelling() {
    let backend = echo("a").await;
    let hash = bcrypt::hash("se:cret", 4).unwrap();
    let admin = Route {
        auth: Some(Secret(format!("# users\nann:{hash}\nbob:plain\n"))),
        ..route("/admin", &[&backend])
    };
    let canary = route("/admin", &[&backend]);
    let proxy = Proxy::new(vec![admin, canary, route("", &[&backend])]);
    let anonymous = proxy.get("/admin", "").await;
    assert!(
        anonymous
            .header("www-authenticate")
            .unwrap()
            .starts_with("Basic ")
    );
    for (login, status) in [
        ("ann:se:cret", 200),
        ("ann:se:cret", 200),
        ("ann:wrong", 401),
        ("eve:se:cret", 401),
        ("bob:plain", 401),
    ] {
        let header = format!("authorization: Basic {}\r\n", STANDARD.encode(login));
        assert_eq!(
            proxy.get("/admin", &header).await.status(),
            status,
            "{login}"
        );
    }
    for (path, status) in [
        ("/x/../%61dmin/", 401),
        ("//admin", 400),
        ("//x/admin", 400),
        ("/\\x/admin", 400),
        ("/ADMIN", 400),
        ("/admin;x", 400),
        ("/admin%2Fx", 400),
        ("/x/..%2Fadmin", 400),
        ("/x/..;/admin", 400),
        ("/admins//a%2Fb;c", 200),
    ] {
        assert_eq!(proxy.get(path, "").await.status(), status, "{path}");
    }
}

#[tokio::test]
async fn only_trusted_proxies_may_name_the_client() {
    let office = Route {
        allow: range("192.0.2.0", 24),
        https: true,
        ..route("", &[&echo("a").await])
    };
    let table = Table {
        trusted_proxies: range("127.0.0.2", 32),
        ..table(vec![office])
    };
    let proxy = Proxy::with(table, |_| {});
    let forwarded = |list| {
        get(
            "/",
            &format!("x-forwarded-proto: https\r\nx-forwarded-for: {list}\r\n"),
        )
    };
    let proxied = |source| {
        format!(
            "PROXY TCP4 {source} 127.0.0.1 1 80\r\n{}",
            forwarded("192.0.2.1")
        )
    };
    for (peer, request, status) in [
        (1, forwarded("192.0.2.1"), 403),
        (1, proxied("192.0.2.1"), 400),
        (2, forwarded("192.0.2.1, 198.51.100.1"), 403),
        (2, forwarded("192.0.2.1, unknown"), 403),
        (2, proxied("198.51.100.1"), 403),
        (2, proxied("192.0.2.7"), 301),
        (2, forwarded("192.0.2.1, 127.0.0.2"), 200),
    ] {
        let mut client = proxy.connect_from(peer).await;
        client.send(&request).await;
        let response = client.receive().await;
        assert_eq!(response.status(), status, "{request}");
        if status == 200 {
            let echoed = response.echoed();
            assert_eq!(
                echoed.header("x-forwarded-for"),
                Some("192.0.2.1, 127.0.0.2, 127.0.0.2")
            );
            assert_eq!(echoed.header("x-real-ip"), Some("192.0.2.1"));
            assert_eq!(echoed.header("x-forwarded-proto"), Some("https"));
        }
    }
}

#[tokio::test]
async fn redirects_keep_the_rest_of_the_path() {
    let to = |path, target: &str| Route {
        redirect: Some(target.into()),
        ..route(path, &[])
    };
    let secure = Route {
        https: true,
        ..route("/secure", &[])
    };
    let proxy = Proxy::new(vec![
        to("", "b.test"),
        to("/old", "https://b.test/new"),
        secure,
    ]);
    for (path, location) in [
        ("/", "http://b.test/"),
        ("/a//c.test?q", "http://b.test/a//c.test?q"),
        ("/old", "https://b.test/new"),
        ("/old/a?q", "https://b.test/new/a?q"),
        ("/secure/a?q", "https://a.test/secure/a?q"),
    ] {
        let response = proxy.get(path, "").await;
        assert_eq!(
            (response.status(), response.header("location")),
            (301, Some(location))
        );
    }
    assert_eq!(proxy.get("/SECURE", "").await.status(), 400);
    let mut post = proxy.send(&get("/", "").replace("GET", "POST")).await;
    assert_eq!(post.receive().await.status(), 308);
}

#[tokio::test]
async fn a_cookie_selects_the_same_backend_on_every_router() {
    let sticky = Route {
        sticky: true,
        ..route("", &[&echo("a").await, &echo("b").await, &echo("c").await])
    };
    let mut left = sticky.clone();
    let [first, second] = [0, 1].map(|_| Proxy::new(vec![sticky.clone()]));
    let response = first.get("/", "").await;
    let cookie = response.header("set-cookie").unwrap().split(';').next();
    let cookie = format!("cookie: a=b; {}\r\n", cookie.unwrap());
    for _ in 0..20 {
        let next = second.get("/", &cookie).await;
        assert_eq!(next.header("backend"), response.header("backend"));
        assert_eq!(next.header("set-cookie"), None);
    }
    left.backends
        .retain(|backend| Some(&*backend.id) != response.header("backend"));
    second.router.set_table(table(vec![left]));
    assert!(
        second
            .get("/", &cookie)
            .await
            .header("set-cookie")
            .is_some()
    );
}

#[tokio::test]
async fn the_access_log_has_no_query_and_never_blocks() {
    let (output, input) = UnixStream::pair().unwrap();
    nix::sys::socket::setsockopt(&output, nix::sys::socket::sockopt::SndBuf, &4096).unwrap();
    let mut table = table(vec![route("", &[&echo("a").await])]);
    let proxy = Proxy::with(table.clone(), |config| {
        config.access_log = Some(Box::new(output));
    });
    proxy.get("/unlogged", "").await;
    table.access_log = true;
    proxy.router.set_table(table);
    let response = proxy.get("/a\"b?token=secret", "").await;
    // These lines overflow the socket and the queue.
    let mut client = proxy.connect_from(1).await;
    for _ in 0..50 {
        client.send(&get("/%", "").repeat(100)).await;
        for _ in 0..100 {
            client.receive().await;
        }
    }
    input.set_nonblocking(true).unwrap();
    let line = Peer::new(tokio::net::UnixStream::from_std(input).unwrap())
        .line()
        .await;
    let mut line: serde_json::Map<_, _> = serde_json::from_str(&line).unwrap();
    assert!(line.remove("time").is_some() && line.remove("duration_ms").is_some());
    assert_eq!(line.remove("id").unwrap().as_str().unwrap().len(), 32);
    let expected = serde_json::json!({
        "client": "127.0.0.1", "method": "GET", "host": "a.test", "path": "/a\"b",
        "status": 200, "bytes": response.body.len(), "backend": "a",
    });
    assert_eq!(Some(&line), expected.as_object());
}

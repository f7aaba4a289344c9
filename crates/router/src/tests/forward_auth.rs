//! Authentication by another service.

use super::harness::{Manual, OK, Proxy, echo, get, route, table};
use crate::table::{Backend, Cidr, ForwardAuth, Route, Secret, Table};

fn protected(backends: &[&Backend], login: Option<&[&Backend]>) -> Route {
    let service = login.map(|backends| {
        Box::new(Route {
            id: "login".into(),
            ..route("", backends)
        })
    });
    Route {
        auth: Some(Secret::default()),
        forward_auth: Some(ForwardAuth {
            service,
            path: "/verify?a".into(),
            headers: vec!["remote-user".into(), "remote-groups".into()],
            cookies: Some(Vec::new()),
            page: Some("/in?rd={url}".into()),
        }),
        ..route("/admin", backends)
    }
}

#[tokio::test]
async fn the_client_cannot_set_the_question_or_the_identity() {
    let (login, backend) = Manual::new("login").await;
    let table = Table {
        trusted_proxies: vec![Cidr {
            address: [127, 0, 0, 1].into(),
            prefix: 32,
        }],
        ..table(vec![protected(&[&echo("a").await], Some(&[&backend]))])
    };
    let proxy = Proxy::with(table, |_| {});
    let request = "POST /x/../admin?b HTTP/1.1\r\nhost: A.test.\r\ncookie: s=1\r\ncontent-length: 4\r\n\
        x-forwarded-host: forged\r\nx-forwarded-uri: forged\r\nx-original-url: forged\r\n\
        x-forwarded-for: forged, 192.0.2.1\r\nremote-user: root\r\nremote_groups: root\r\n\r\nbody";
    let mut client = proxy.send(request).await;

    let mut login = login.accept().await;
    let question = login.head().await;
    assert!(question.head.starts_with("GET /verify?a HTTP/1.1"));
    assert!(!question.head.contains("forged"), "{question:?}");
    for (name, value) in [
        ("cookie", Some("s=1")),
        ("content-length", None),
        ("x-forwarded-for", Some("192.0.2.1")),
        ("x-forwarded-host", Some("a.test")),
        ("x-forwarded-method", Some("POST")),
        ("x-forwarded-uri", Some("/admin?b")),
    ] {
        assert_eq!(question.header(name), value, "{name}");
    }

    login
        .send("HTTP/1.1 204 OK\r\nRemote-User: ann\r\nother: root\r\n\r\n")
        .await;
    let forwarded = client.receive().await.echoed();
    assert_eq!(forwarded.header("remote-user"), Some("ann"));
    assert!(!forwarded.head.contains("root"), "{forwarded:?}");
    assert_eq!(forwarded.body, "body");
}

#[tokio::test]
async fn only_a_successful_answer_admits_a_request() {
    let ((login, backend), web) = (Manual::new("login").await, echo("a").await);
    let proxy = Proxy::new(vec![
        protected(&[&web], Some(&[&backend])),
        route("", &[&web]),
    ]);
    for (answer, status, location) in [
        (
            "HTTP/1.0 302 Found\r\nlocation: /in\r\n\r\n",
            302,
            Some("/in"),
        ),
        ("HTTP/1.0 500 Error\r\n\r\n", 500, None),
        ("nonsense\r\n\r\n", 503, None),
    ] {
        let mut client = proxy.send(&get("/admin", "")).await;
        login.request().await.send(answer).await;
        let response = client.head().await;
        assert_eq!(
            (response.status(), response.header("location")),
            (status, location)
        );
    }
    assert_eq!(proxy.get("//admin", "").await.status(), 400);

    proxy
        .router
        .set_table(table(vec![protected(&[&web], None)]));
    assert_eq!(proxy.get("/admin", "").await.status(), 503);
}

#[tokio::test]
async fn a_request_wakes_both_services_in_turn_and_asks_once() {
    let ((login, backend), web) = (Manual::new("login").await, echo("a").await);
    let proxy = Proxy::new(vec![protected(&[], Some(&[]))]);
    let mut client = proxy.send(&get("/admin", "")).await;
    proxy.until(|status| status.wanted == ["login"]).await;

    proxy
        .router
        .set_table(table(vec![protected(&[], Some(&[&backend]))]));
    login.request().await.send(OK).await;
    proxy.until(|status| status.wanted == ["web"]).await;

    proxy
        .router
        .set_table(table(vec![protected(&[&web], Some(&[&backend]))]));
    assert_eq!(client.receive().await.status(), 200);
}

const RENEWAL: &str = "HTTP/1.0 202 OK\r\nset-cookie: s0=new\r\nset-cookie: s1=new\r\n\r\n";

fn cookies(head: &str) -> Vec<&str> {
    head.lines()
        .filter_map(|line| line.strip_prefix("set-cookie: "))
        .collect()
}

#[tokio::test]
async fn every_response_has_the_renewed_cookies_and_is_private() {
    let ((login, asked), (web, backend)) = (Manual::new("login").await, Manual::new("a").await);
    let proxy = Proxy::new(vec![Route {
        headers: vec![(
            "cache-control".into(),
            "Public, s-maxage=9, max-age=5".into(),
        )],
        ..protected(&[&backend], Some(&[&asked]))
    }]);
    let upgrade = "connection: upgrade\r\nupgrade: websocket\r\n";
    let switch = format!("HTTP/1.1 101 OK\r\n{upgrade}\r\n");

    for (headers, answer, status, own) in [
        (
            "",
            "HTTP/1.0 200 OK\r\ncdn-cache-control: max-age=9\r\nset-cookie: s0=\r\n\r\n",
            200,
            &["s0="][..],
        ),
        ("", "HTTP/1.0 304 OK\r\n\r\n", 304, &[]),
        (upgrade, switch.as_str(), 101, &[]),
        ("", "nonsense\r\n\r\n", 502, &[]),
    ] {
        let mut client = proxy.send(&get("/admin", headers)).await;
        login.request().await.send(RENEWAL).await;
        web.request().await.send(answer).await;

        let response = client.head().await;
        assert_eq!(response.status(), status);
        assert_eq!(
            cookies(&response.head),
            [&["s0=new", "s1=new"][..], own].concat()
        );
        assert_eq!(response.header("cache-control"), Some("private, max-age=5"));
        assert_eq!(response.header("cdn-cache-control"), None);
    }
}

#[tokio::test]
async fn a_route_can_select_the_cookies_of_an_approval() {
    for (names, expected) in [
        (Some(vec!["s".to_owned(), "s1".to_owned()]), vec!["s1=new"]),
        (None, vec![]),
    ] {
        let (login, asked) = Manual::new("login").await;
        let mut route = protected(&[&echo("a").await], Some(&[&asked]));
        route.forward_auth.as_mut().unwrap().cookies = names;
        let proxy = Proxy::new(vec![route]);

        let mut client = proxy.send(&get("/admin", "")).await;
        login.request().await.send(RENEWAL).await;
        assert_eq!(cookies(&client.head().await.head), expected);
    }
}

#[tokio::test]
async fn the_login_page_replaces_a_refusal_and_admits_nobody() {
    let (login, asked) = Manual::new("login").await;
    let proxy = Proxy::new(vec![protected(&[&echo("a").await], Some(&[&asked]))]);

    for (status, expected) in [(200, 401), (302, 302)] {
        let mut client = proxy.send(&get("/admin?a&b", "")).await;
        let refusal = "HTTP/1.0 401 No\r\nset-cookie: s=\r\n\r\n";
        login.request().await.send(refusal).await;

        let mut page = login.accept().await;
        let request = page.head().await;
        let line = "GET /in?rd=http%3A%2F%2Fa%2Etest%2Fadmin%3Fa%26b ";
        assert!(request.head.starts_with(line), "{request:?}");
        let rest = "set-cookie: csrf=1\r\ncontent-length: 4\r\n\r\npage";
        page.send(&format!("HTTP/1.0 {status} OK\r\n{rest}")).await;

        let response = client.receive().await;
        assert_eq!(response.status(), expected);
        assert_eq!(cookies(&response.head), ["s=", "csrf=1"]);
        assert_eq!(response.body, "page");
    }
}

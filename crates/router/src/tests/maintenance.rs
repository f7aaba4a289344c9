//! Maintenance and error pages.

use super::harness::{Proxy, echo, get, route, table};
use crate::table::{Challenge, Cidr, Maintenance, Route, Table};

fn only(address: &str) -> Vec<Cidr> {
    let address = address.parse().unwrap();
    vec![Cidr {
        address,
        prefix: 32,
    }]
}

fn closed(route: Route) -> Route {
    let maintenance = Maintenance {
        message: "<b>Soon</b>".into(),
        allow: only("192.0.2.7"),
    };
    Route {
        maintenance: Some(maintenance),
        ..route
    }
}

#[tokio::test]
async fn maintenance_answers_held_and_new_requests_without_counting_them() {
    let cached = Route {
        headers: vec![("cache-control".into(), "max-age=600".into())],
        ..route("", &[])
    };
    let proxy = Proxy::new(vec![cached.clone()]);
    let mut held = proxy.send(&get("/", "")).await;
    proxy.until(|status| !status.wanted.is_empty()).await;

    proxy.router.set_table(Table {
        challenges: vec![Challenge::Http {
            host: "a.test".into(),
            token: "t".into(),
            response: "proof".into(),
        }],
        ..table(vec![closed(cached)])
    });
    for page in [held.receive().await, proxy.get("/", "").await] {
        assert_eq!(page.status(), 503);
        assert_eq!(page.header("cache-control"), Some("no-store"));
        assert_eq!(page.header("retry-after"), Some("60"));
        assert!(
            page.body.contains("&lt;b&gt;Soon&lt;/b&gt;"),
            "{}",
            page.body
        );
    }
    assert_eq!(
        proxy.get("/.well-known/acme-challenge/t", "").await.body,
        "proof"
    );
    assert!(proxy.router.traffic().is_empty());
}

#[tokio::test]
async fn only_a_trusted_proxy_can_name_an_allowed_client() {
    let mut table = table(vec![closed(route("", &[&echo("a").await]))]);
    table.trusted_proxies = only("127.0.0.2");
    let proxy = Proxy::with(table, |_| {});

    for (from, client, status) in [(2, 7, 200), (2, 8, 503), (1, 7, 503)] {
        let mut peer = proxy.connect_from(from).await;
        peer.send(&get("/", &format!("x-forwarded-for: 192.0.2.{client}\r\n")))
            .await;
        assert_eq!(peer.receive().await.status(), status, "{from} {client}");
    }
}

#[tokio::test]
async fn other_owners_of_a_host_keep_their_requests() {
    let backend = echo("a").await;
    let other = |path| Route {
        id: "other".into(),
        ..route(path, &[&backend])
    };
    let own = |path| closed(route(path, &[&backend]));
    let proxy = Proxy::new(vec![own(""), other("/blog"), own("/both"), other("/both")]);

    for (path, status) in [("/", 503), ("/blog", 200), ("/both", 200)].repeat(10) {
        assert_eq!(proxy.get(path, "").await.status(), status, "{path}");
    }
    assert!(
        proxy
            .router
            .traffic()
            .iter()
            .all(|(key, _)| key.id == "other")
    );
}

#[tokio::test]
async fn an_owners_pages_replace_only_its_own_errors() {
    let private = |id: &str, path| Route {
        id: id.into(),
        allow: only("192.0.2.7"),
        ..route(path, &[])
    };
    let mut table = table(vec![
        closed(route("", &[])),
        private("web", "/a"),
        private("other", "/b"),
    ]);
    let pages = [("maintenance", "Wait: {{message}}"), ("4xx", "No")];
    let pages = pages.map(|(name, html)| (name.to_owned(), html.to_owned()));
    table.pages.insert("web".into(), pages.into());
    let proxy = Proxy::with(table, |_| {});

    for (path, body) in [
        ("/", "Wait: &lt;b&gt;Soon&lt;/b&gt;"),
        ("/a", "No"),
        ("/b", "this address is not allowed\n"),
    ] {
        assert_eq!(proxy.get(path, "").await.body, body);
    }
}

//! Health checks, URL checks and the timeouts of a table.

use super::harness::{Proxy, SHORT, get, route, table};
use crate::table::{Route, Table};

fn with_https_route() -> Table {
    let secure = Route {
        https: true,
        ..route("/secure", &[])
    };
    table(vec![secure, route("/plain", &[])])
}

#[tokio::test]
async fn the_health_path_answers_for_any_host_unless_keys_are_missing() {
    let mut table = with_https_route();
    let proxy = Proxy::with(table.clone(), |_| {});
    assert_eq!(proxy.get("/secure/up", "").await.status(), 301);

    table.listener.health_path = "/secure/up".into();
    for (lacks_keys, status) in [(false, 200), (true, 503)] {
        table.listener.lacks_keys = lacks_keys;
        proxy.router.set_table(table.clone());
        for host in [
            "",
            "host: a.test\r\n",
            "host: 192.0.2.1\r\n",
            "host: [::1]\r\n",
        ] {
            let request = format!("GET /secure/up?a HTTP/1.0\r\n{host}\r\n");
            assert_eq!(proxy.send(&request).await.receive().await.status(), status);
        }
    }
    assert_eq!(proxy.get("/secure/up/more", "").await.status(), 301);
}

#[tokio::test]
async fn a_url_check_reports_the_route_without_waking_its_service() {
    let mut table = with_https_route();
    table.routes.push(Route {
        host: "*.test".into(),
        ..route("/wild", &[])
    });
    table.listener.check_token = "token".into();
    let proxy = Proxy::with(table, |_| {});
    proxy.router.take_active();

    for (path, result) in [
        ("/plain/1-token", Some("ok")),
        ("/secure/1-token", Some("no-certificate")),
        ("/1-token", Some("no-route")),
        ("/wild/1-token", Some("no-route")),
        ("/1-other", None),
    ] {
        let response = proxy.get(path, "").await;
        assert_eq!(response.header("shoal-check"), result);
        assert_eq!(
            response.body.trim_end().strip_prefix("shoal-check: "),
            result
        );
    }
    assert!(proxy.router.take_active().is_empty());
}

#[tokio::test]
async fn the_timeouts_of_the_table_replace_the_defaults() {
    let mut table = table(vec![route("", &[])]);
    (table.listener.hold, table.listener.idle) = (Some(SHORT), Some(SHORT));
    let proxy = Proxy::with(table.clone(), |config| {
        config.limits.head = config.limits.idle;
    });
    let received = proxy.send(&get("/", "")).await.rest().await;
    assert!(received.starts_with("HTTP/1.1 503"), "{received}");

    table.listener.head = Some(SHORT);
    proxy.router.set_table(table);
    assert_eq!(proxy.connect_from(1).await.rest().await, "");
}

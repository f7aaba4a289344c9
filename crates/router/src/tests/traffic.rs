//! The request counters.

use super::harness::{Manual, Proxy, echo, get, route, table};
use crate::table::Route;
use crate::traffic::Counts;

fn counts(proxy: &Proxy, id: &str, path: &str) -> Option<Counts> {
    let mut routes = proxy.router.traffic().into_iter();
    let found = routes.find(|(key, _)| key.id == id && key.path == path);
    found.map(|(_, counts)| counts)
}

#[tokio::test]
async fn requests_count_for_their_route_until_it_leaves_the_table() {
    let (backend, (server, manual)) = (echo("a").await, Manual::new("b").await);
    let secure = Route {
        https: true,
        ..route("/secure", &[&backend])
    };
    let api = route("/api", &[&backend]);
    let proxy = Proxy::new(vec![api.clone(), secure, route("/broken", &[&manual])]);
    for (path, status) in [("/api/1", 200), ("/secure", 301), ("/other", 404)] {
        assert_eq!(proxy.get(path, "").await.status(), status);
    }
    let mut client = proxy.send(&get("/broken", "")).await;
    let mut peer = server.request().await;
    peer.send("HTTP/1.1 500 No\r\ncontent-length: 0\r\n\r\n")
        .await;
    assert_eq!(client.receive().await.status(), 500);
    for (path, responses, local) in [
        ("/api", [0, 1, 0, 0, 0], 0),
        ("/secure", [0, 0, 1, 0, 0], 1),
        ("/broken", [0, 0, 0, 0, 1], 0),
    ] {
        let counts = counts(&proxy, "web", path).unwrap();
        assert_eq!((counts.responses, counts.local), (responses, local));
        assert_eq!(counts.latency.iter().sum::<u64>(), 1, "{path}");
    }

    proxy.router.set_table(table(vec![api]));
    proxy.get("/api/2", "").await;
    assert_eq!(counts(&proxy, "web", "/api").unwrap().responses[1], 2);
    assert_eq!(proxy.router.traffic().len(), 1);
}

#[tokio::test]
async fn a_request_counts_for_the_route_that_was_chosen() {
    let backend = echo("a").await;
    let weighted = |id: &str, weight| Route {
        id: id.into(),
        weight: Some(weight),
        ..route("", &[&backend])
    };
    let proxy = Proxy::new(vec![weighted("old", 0), weighted("new", 1)]);
    proxy.get("/", "").await;
    assert_eq!(counts(&proxy, "new", "").unwrap().responses[1], 1);
    assert_eq!(counts(&proxy, "old", ""), None);
}

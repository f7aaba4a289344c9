//! The router: matching and authorization.

use std::sync::Arc;

use shoal_engine_api::{Api, Permission, serve_stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::{MemoryNode, TestServer, raw};

/// Sends a request without a body and returns the status of the response.
async fn status(api: Api, request: &str) -> u16 {
    let (mut client, server) = tokio::io::duplex(64 << 10);
    tokio::spawn(serve_stream(api, server));
    let head = format!("{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_request_is_denied_exactly_if_its_caller_lacks_the_permission() {
    use Permission::{Admin, Deploy, Exec, Inspect, Read};
    let engine = Arc::new(MemoryNode::new()).backend();
    for api in [Api::new(engine.clone()), Api::for_managers(engine)] {
        for (request, required) in [
            ("GET /v1.44/services", Inspect),
            ("GET /images/team/app/json", Inspect),
            ("GET /services/web/logs", Read),
            ("DELETE /networks/net", Deploy),
            ("GET /containers/web.1/archive", Exec),
            ("HEAD /containers/web.1/export", Exec),
            ("GET /images/team/app/get", Admin),
            ("GET /swarm", Admin),
        ] {
            for granted in [Inspect, Read, Deploy, Exec, Admin] {
                let status = status(api.clone().restricted_to(granted), request).await;
                let context = format!("{request} with {granted:?}: {status}");
                assert_eq!(status == 403, granted < required, "{context}");
            }
        }
    }
}

#[tokio::test]
async fn a_route_does_not_hide_an_object_of_the_same_name() {
    let server = TestServer::swarm().await;
    let network = r#"{"Name":"prune","Driver":"overlay"}"#;
    for (method, path, body, expected) in [
        ("POST", "/networks/create", network, 201),
        ("GET", "/networks/prune", "", 200),
        ("HEAD", "/networks/prune", "", 200),
        ("DELETE", "/networks/prune", "", 204),
        ("GET", "/networks/prune", "", 404),
    ] {
        let (status, _, body) = raw(&server, method, path, "application/json", body).await;
        assert_eq!(status, expected, "{method} {path}: {body}");
    }
}

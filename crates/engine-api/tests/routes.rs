//! The router: matching and authorization.

use std::sync::Arc;

use shoal_engine_api::{Api, serve_stream};
use shoal_types::{
    Allow,
    object::{AccessRole, Grant},
};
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
async fn api_routes_reject_clients_that_lack_the_required_permission() {
    let engine = Arc::new(MemoryNode::new()).backend();
    let deploy = |allow| Grant {
        role: AccessRole::Deploy,
        stack: Some("shop".to_owned()),
        allow,
    };
    // Each grant has the permissions of those before it.
    let grants = [
        Grant::DISCOVER,
        Grant::of(AccessRole::Read),
        deploy(Vec::new()),
        deploy(vec![Allow::Exec]),
        Grant::ADMIN,
    ];
    for api in [Api::new(engine.clone()), Api::for_managers(engine)] {
        for (request, required) in [
            ("GET /v1.44/services", 0),
            ("GET /services/web/logs", 1),
            ("DELETE /networks/net", 2),
            ("GET /containers/web.1/archive", 3),
            ("HEAD /containers/web.1/export", 3),
            ("GET /images/team/app/get", 4),
            ("GET /swarm", 4),
        ] {
            for (rank, grant) in grants.iter().enumerate() {
                let status = status(api.clone().with_grant(grant.clone()), request).await;
                let context = format!("{request} with {grant:?}: {status}");
                assert_eq!(status == 403, rank < required, "{context}");
            }
        }
        let discover = api.with_grant(Grant::DISCOVER);
        assert_ne!(status(discover, "GET /images/team/app/json").await, 403);
    }
}

#[tokio::test]
async fn the_api_accepts_the_word_prune_as_a_network_name() {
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

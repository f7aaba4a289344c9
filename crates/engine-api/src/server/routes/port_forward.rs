//! Connects a client to the TCP ports of a container. The client chooses ports, never addresses.

use std::collections::BTreeSet;

use axum::{
    extract::{Path, Request},
    response::Response,
};
use http::StatusCode;
use shoal_api_types::channel::{Channel, Event};
use shoal_engine::{Engine, sockets};
use shoal_types::ContainerId;
use tokio::time::{Duration, Instant, sleep};

use crate::server::{
    backend::Backend,
    error::{ApiError, ApiResult},
    hijack::{Client, hijack},
    query::Query,
};

/// A program that has just started gets this long to open its ports.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most ports that an error lists.
const MAX_LISTED: usize = 10;

pub(crate) async fn forward(
    backend: Backend,
    Path(id): Path<String>,
    query: Query,
    mut request: Request,
) -> ApiResult<Response> {
    let ports: Result<BTreeSet<u16>, _> = query
        .text("ports")
        .split_terminator(',')
        .map(str::parse)
        .collect();
    let ports = ports
        .map_err(|_| ApiError::bad_request("invalid ports: expected a list such as 80,5432"))?;

    let engine = backend.engine.clone();
    let container = engine.inspect(&id).await?;
    let (id, pid) = (container.id(), container.observed.pid);
    if pid == 0 {
        return Err(ApiError::new(
            StatusCode::CONFLICT,
            format!("container {id} is not running"),
        ));
    }
    check_ports(pid, ports).await?;

    let response = hijack(&mut request, false, move |client| {
        serve(engine, id, pid, client)
    });
    response.ok_or_else(|| ApiError::bad_request("this connection cannot be upgraded"))
}

/// Reads the kernel's table, because a test connection would end a debugger that accepts only one.
async fn check_ports(pid: u32, mut missing: BTreeSet<u16>) -> ApiResult<()> {
    let deadline = Instant::now() + LISTEN_TIMEOUT;
    loop {
        let open: BTreeSet<u16> = sockets::listening(pid)
            .await
            .iter()
            .map(std::net::SocketAddr::port)
            .collect();
        missing.retain(|port| !open.contains(port));
        let Some(port) = missing.first() else {
            return Ok(());
        };

        if Instant::now() >= deadline {
            let listed: Vec<String> = open.iter().take(MAX_LISTED).map(u16::to_string).collect();
            let listed = if listed.is_empty() {
                "no TCP port".to_owned()
            } else {
                listed.join(", ")
            };
            let message = format!("port {port} is closed: the container listens on {listed}");
            return Err(ApiError::new(StatusCode::CONFLICT, message));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn serve(engine: Engine, id: ContainerId, pid: u32, client: Client) {
    let (_channel, mut events) = Channel::start(Box::new(client));
    while let Some(Event::Opened(stream, port)) = events.recv().await {
        let connecting = engine.connect_to_port(id, pid, port);
        tokio::spawn(async move {
            match connecting.await {
                Ok(socket) => {
                    if stream.accept().await.is_ok() {
                        stream.relay(socket).await;
                    }
                }
                Err(error) => stream.reset(&error.to_string()).await,
            }
        });
    }
}

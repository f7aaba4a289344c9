//! Requests a task's pages from inside its network namespace, so that DNS, certificates and the
//! router's logins do not affect the result.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    net::SocketAddr,
    time::Duration,
};

use futures_util::future::join_all;
use shoal_engine::sockets;
use shoal_types::{
    behavior::{Endpoint, Probe, Reply, Status, Visit},
    object::Task,
};
use tokio::time::timeout;

/// The limit for a page with all its redirects.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The limit for a published port that has never answered, and may not speak HTTP.
const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn request(
    task: &Task,
    pid: u32,
    listeners: &BTreeSet<SocketAddr>,
    probe: &Probe,
) -> BTreeMap<String, (u16, Status)> {
    let mut requests = Vec::new();
    for (name, endpoint) in &probe.endpoints {
        let mut addr = listeners
            .iter()
            .find(|addr| addr.port() == endpoint.port)
            .copied();
        // Some applications trust their loopback interface more than the router.
        if let (Some(addr), Some(own)) = (&mut addr, task.attachments.first())
            && addr.ip().is_unspecified()
        {
            addr.set_ip(own.addr.into());
        }
        requests.push(async move {
            (
                name.clone(),
                (endpoint.port, status(pid, addr, endpoint).await),
            )
        });
    }
    join_all(requests).await.into_iter().collect()
}

async fn status(pid: u32, addr: Option<SocketAddr>, endpoint: &Endpoint) -> Status {
    let Some(addr) = addr else {
        return Status::CLOSED;
    };
    if !endpoint.is_requested {
        return Status::OPEN;
    }

    let (limit, fallback) = if endpoint.is_unknown {
        (PROTOCOL_TIMEOUT, Status::OPEN)
    } else {
        (PAGE_TIMEOUT, Status::SILENT)
    };
    let result = timeout(limit, Box::pin(visit(pid, addr, endpoint))).await;
    result.map_or(Status::SILENT, |status| status.unwrap_or(fallback))
}

async fn visit(pid: u32, addr: SocketAddr, endpoint: &Endpoint) -> io::Result<Status> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    let mut visit = Visit::new(endpoint);
    loop {
        let socket = sockets::connect(namespace.try_clone()?.into(), addr).await?;
        let (status, location, sets_cookie) = shoal_router::request_page(
            socket,
            &endpoint.host,
            &visit.path(),
            endpoint.https,
            endpoint.tls,
        )
        .await?;

        if let Some(result) = visit.receive(&Reply {
            status,
            location,
            sets_cookie,
        }) {
            return Ok(result);
        }
    }
}

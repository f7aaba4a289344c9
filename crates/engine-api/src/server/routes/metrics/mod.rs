//! `/metrics` and `/health`. Both describe only the node that receives the request.

mod cluster;
mod containers;
mod node;
mod text;
mod volumes;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{StatusCode, header};
use tokio::sync::{Semaphore, SemaphorePermit};

use self::text::Exposition;
use crate::{
    server::{
        backend::Backend,
        error::{ApiError, ApiResult},
    },
    swarm::SwarmState,
};

/// Limits the responses in memory, because `--metrics-addr` serves anyone and a client may never read its response.
static SCRAPES: Semaphore = Semaphore::const_new(16);

/// A response body that holds its permit until it is sent.
struct Scrape {
    text: String,
    _permit: SemaphorePermit<'static>,
}

impl AsRef<[u8]> for Scrape {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

pub(crate) async fn metrics(backend: Backend) -> ApiResult<Response> {
    let permit = SCRAPES
        .try_acquire()
        .map_err(|_| ApiError::unavailable("too many scrapes are in progress: try again later"))?;
    let routes = backend.membership.route_traffic().await;
    let swarm = backend.membership.swarm();
    let mut out = Exposition::default();
    node::daemon(&backend, &swarm, unhealthy(&swarm).is_none(), &mut out);
    node::process(&mut out);
    node::api_requests(&backend.request_counts.read(), &mut out);
    node::routes(&routes, &mut out);
    if let SwarmState::Active(swarm) = &swarm {
        cluster::write(swarm, &mut out);
    }
    containers::write(&backend, &mut out).await?;
    let body = Bytes::from_owner(Scrape {
        text: out.into_text(),
        _permit: permit,
    });
    Ok(([(header::CONTENT_TYPE, text::CONTENT_TYPE)], body).into_response())
}

pub(crate) async fn health(backend: Backend) -> Response {
    let (status, text) = match unhealthy(&backend.membership.swarm()) {
        None => (StatusCode::OK, "OK\n".to_owned()),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    };
    (status, [(header::CACHE_CONTROL, "no-store")], text).into_response()
}

/// Returns why the node cannot take part in its swarm. A node without a swarm is healthy.
fn unhealthy(swarm: &SwarmState) -> Option<&str> {
    match swarm {
        SwarmState::Inactive => None,
        SwarmState::Pending(reason) | SwarmState::Error(reason) => Some(reason),
        SwarmState::Locked => Some("the swarm is locked: run \"shoal swarm unlock\""),
        SwarmState::Active(swarm) => {
            let lacks_leader = swarm.control.is_some() && swarm.leader.is_none();
            let electing = lacks_leader.then_some("the managers have no leader");
            swarm.trouble.as_deref().or(electing)
        }
    }
}

//! The HTTP server.
//!
//! A request passes `listen`, `version` and `router`, which looks it up in `routes::table`, authorizes it, and either calls the
//! handler or forwards the request through `leader_proxy` or `node_proxy`.

mod auth;
mod body;
mod connection_limit;
mod drain;
mod error;
mod events;
mod filters;
mod find;
mod first_line;
mod hijack;
mod journal;
mod leader_proxy;
mod listen;
mod logs;
mod names;
mod node_proxy;
mod proxy;
mod query;
mod route;
mod router;
mod routes;
mod stream;
mod taken;
mod version;

use std::sync::Arc;

use axum::{extract::Request, response::Response};

pub(crate) use self::error::with_causes;
pub use self::{
    auth::Permission,
    listen::{Listener, serve, serve_stream},
};
use self::{
    auth::{Caller, Origin},
    error::ApiError,
    journal::Journal,
    router::Router,
};
use crate::engine::{ActiveSwarm, Control, LocalEngine, SwarmState};

/// What the API stands in front of. Cheap to clone.
#[derive(Clone)]
pub struct Engine {
    pub(crate) local: Arc<dyn LocalEngine>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) kit: routes::Kit,
}

impl Engine {
    /// Begins to record the events of `local`, and so must be called in a runtime.
    pub fn new(local: impl LocalEngine) -> Self {
        Self::shared(Arc::new(local))
    }

    /// As [`Engine::new`].
    pub fn shared(local: Arc<dyn LocalEngine>) -> Self {
        let journal = Journal::start(&local);
        Self {
            local,
            journal,
            kit: routes::Kit::default(),
        }
    }

    /// The managers that this node is one of, else Docker's words for why it is none.
    pub(crate) fn manager(&self) -> Result<Manager, ApiError> {
        let control = if let Some(control) = self.local.control() {
            control
        } else {
            let swarm = self.managed_swarm()?;
            swarm.control.ok_or_else(ApiError::not_a_manager)?
        };
        Ok(Manager { control })
    }

    /// What this node knows of the swarm that it manages.
    pub(crate) fn managed_swarm(&self) -> Result<ActiveSwarm, ApiError> {
        match self.local.swarm() {
            SwarmState::Active(swarm) if swarm.control.is_some() => Ok(*swarm),
            SwarmState::Active(_) => Err(ApiError::not_a_manager()),
            SwarmState::Inactive => Err(ApiError::no_swarm()),
            SwarmState::Pending(_) => Err(ApiError::not_yet_a_manager()),
            SwarmState::Error(reason) => Err(ApiError::unavailable(reason)),
            SwarmState::Locked => Err(ApiError::locked()),
        }
    }
}

impl std::fmt::Debug for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Engine")
    }
}

/// A node that manages a swarm.
pub(crate) struct Manager {
    pub(crate) control: Arc<dyn Control>,
}

/// The API as served to one kind of caller. Cheap to clone.
#[derive(Clone)]
pub struct Api {
    router: Router,
    caller: Caller,
}

impl Api {
    /// The API for clients. Requests about the cluster are forwarded to the leader.
    pub fn new(engine: Engine) -> Self {
        Self::for_origin(&engine, Origin::Client)
    }

    /// The API for requests that other managers forward. If a request needs the leader and this node is not the leader, it has
    /// no effect and fails with 503 and the header `X-Shoal-Not-Leader: 1`.
    pub fn for_managers(engine: Engine) -> Self {
        Self::for_origin(&engine, Origin::Manager)
    }

    /// Rejects, with 403, the requests that need more than `granted`.
    #[must_use]
    pub fn restricted_to(mut self, granted: Permission) -> Self {
        self.caller.granted = granted;
        self
    }

    fn for_origin(engine: &Engine, origin: Origin) -> Self {
        let granted = Permission::Admin;
        Self {
            router: Router::new(engine, routes::table::routes()),
            caller: Caller { origin, granted },
        }
    }

    async fn answer(&self, request: Request) -> Response {
        version::negotiate(request, |request| self.router.call(self.caller, request)).await
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Api")
    }
}

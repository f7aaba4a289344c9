//! The server: routes, listeners, and what all answers have in common.

mod body;
mod connection_limit;
mod drain;
mod error;
mod events;
mod filters;
mod find;
mod first_line;
mod forward;
mod hijack;
mod journal;
mod listen;
mod logs;
mod names;
mod node_proxy;
mod query;
mod routes;
mod stream;
mod taken;
mod version;

use std::sync::Arc;

use axum::{body::Body, response::Response};
use http::Request;

pub(crate) use self::error::with_causes;
pub use self::listen::{Listener, serve, serve_stream};
use self::{
    error::ApiError,
    forward::{Caller, Gate},
    journal::Journal,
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

/// Every route of the API, with and without a version before it. Cheap to clone.
#[derive(Clone)]
pub struct Api(Arc<Gate>);

impl Api {
    /// For clients: requests about the cluster are passed on to the manager that leads.
    pub fn new(engine: Engine) -> Self {
        Self::behind(engine, Caller::Client)
    }

    /// For requests that other managers have passed on: they are answered here or not at all. One that
    /// needs the manager that leads, and this is not it, has had no effect and is answered with 503 and
    /// the header `X-Shoal-Not-Leader: 1`.
    pub fn for_managers(engine: Engine) -> Self {
        Self::behind(engine, Caller::Manager)
    }

    fn behind(engine: Engine, caller: Caller) -> Self {
        let routes = routes::all().with_state(engine.clone());
        Self(Arc::new(Gate {
            engine,
            routes,
            caller,
        }))
    }

    async fn answer(&self, request: Request<Body>) -> Response {
        version::answer(&self.0, request).await
    }
}

impl std::fmt::Debug for Api {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Api")
    }
}

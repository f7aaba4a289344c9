//! The state that all request handlers share.

use std::{path::PathBuf, sync::Arc};

use axum::extract::FromRequestParts;
use http::{StatusCode, request::Parts};
use shoal_buildkit::server::Server;
use shoal_engine::Engine;
use shoal_types::object::LeaseId;
use tokio::{runtime::Handle, sync::watch};

use super::{
    access::{audit_log::AuditLog, auth::Caller},
    error::{ApiError, ApiResult},
    events::journal::Journal,
    request_counts::RequestCounts,
};
use crate::{
    NodeInfo,
    convert::check_build_limits,
    swarm::{ActiveSwarm, Control, Membership, SwarmState},
    wire::LEASE_HEADER,
};

/// The parts of a node that serve the API. Cheap to clone.
#[derive(Clone, derive_more::Debug, derive_more::Deref)]
#[debug("Backend")]
pub struct Backend {
    /// Shared, because the backend is cloned several times for each request.
    #[deref(forward)]
    parts: Arc<NodeParts>,
    /// The lease that the current request names. It applies to all writes of [`Self::manager`].
    pub(crate) lease: Option<LeaseId>,
}

/// The fields of a [`Backend`] that are the same for all requests.
#[derive(Clone)]
pub struct NodeParts {
    pub(crate) engine: Engine,
    pub(crate) membership: Arc<dyn Membership>,
    pub(crate) info: watch::Receiver<NodeInfo>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) buildkit: Server,
    pub(crate) request_counts: Arc<RequestCounts>,
    pub(crate) audit_log: Option<Arc<AuditLog>>,
    pub(crate) workers: Handle,
}

impl Backend {
    /// Spawns the task that records events. Each change of `info` is reported as a reload of the daemon.
    pub fn new(
        engine: Engine,
        membership: Arc<dyn Membership>,
        info: watch::Receiver<NodeInfo>,
    ) -> Self {
        let journal = Journal::start(
            &membership,
            super::events::container_events::stream(&engine, info.clone()),
        );
        let parts = NodeParts {
            buildkit: Server::new(engine.clone(), journal.clone(), check_build_limits),
            engine,
            membership,
            info,
            journal,
            request_counts: Arc::default(),
            audit_log: None,
            workers: Handle::current(),
        };
        Self {
            parts: Arc::new(parts),
            lease: None,
        }
    }

    /// Keeps an audit log in `directory` while the node is a manager. The first entry creates the directory.
    #[must_use]
    pub fn with_audit_log(mut self, directory: PathBuf) -> Self {
        Arc::make_mut(&mut self.parts).audit_log = Some(Arc::new(AuditLog::new(directory)));
        self
    }

    /// Runs the handlers of requests on `workers`. The connections stay on their listener's runtime.
    #[must_use]
    pub fn with_workers(mut self, workers: Handle) -> Self {
        Arc::make_mut(&mut self.parts).workers = workers;
        self
    }

    /// Returns the engine. Returns `None` if the node only simulates tasks, because it then has no containers or local
    /// networks.
    pub(crate) fn real_engine(&self) -> Option<Engine> {
        (!self.engine.is_in_memory()).then(|| self.engine.clone())
    }

    /// Like [`Self::real_engine`], but returns an error instead of `None`.
    pub(crate) fn require_real_engine(&self) -> ApiResult<Engine> {
        self.real_engine()
            .ok_or_else(|| ApiError::not_yet("running containers on this node"))
    }

    /// Returns the BuildKit server, unless the node only simulates tasks.
    pub(crate) fn require_builder(&self) -> ApiResult<&Server> {
        // A full disk is no obstacle here, because its build cache must remain prunable.
        if let Some(fault) = self.membership.fault()
            && fault.kind.prevents_writes()
        {
            return Err(ApiError::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                format!("this node cannot build: {}", fault.message),
            ));
        }

        let server = self.real_engine().map(|_| &self.buildkit);
        server.ok_or_else(|| ApiError::not_yet("building images on this node"))
    }

    /// Returns the engine for a command that only standalone containers accept.
    pub(crate) async fn require_standalone(&self, reference: &str) -> ApiResult<Engine> {
        let container = self.engine.inspect(reference).await?;
        if !container.is_managed {
            return Ok(self.engine.clone());
        }
        let name = container.spec().labels.get("com.docker.swarm.service.name");
        let service = name.map_or("its service", String::as_str);
        Err(ApiError::new(
            StatusCode::CONFLICT,
            format!(
                "container {} belongs to the service {service}, which sets its name, networks and restart policy: use \
                 \"service update\"",
                container.name()
            ),
        ))
    }

    /// Returns this node's manager, or Docker's error for a node that is not a manager.
    pub(crate) fn manager(&self) -> ApiResult<Control> {
        let control = match self.membership.control() {
            Some(control) => control,
            None => self
                .managed_swarm()?
                .control
                .ok_or_else(ApiError::not_a_manager)?,
        };
        match self.lease {
            Some(id) => Ok(control.under_lease(id)),
            None => Ok(control),
        }
    }

    /// Returns the state of the swarm that this node manages.
    pub(crate) fn managed_swarm(&self) -> Result<ActiveSwarm, ApiError> {
        match self.membership.swarm() {
            SwarmState::Active(swarm) if swarm.control.is_some() => Ok(*swarm),
            SwarmState::Active(_) => Err(ApiError::not_a_manager()),
            SwarmState::Inactive => Err(ApiError::no_swarm()),
            SwarmState::Pending(_) => Err(ApiError::not_yet_a_manager()),
            SwarmState::Error(reason) => Err(ApiError::unavailable(reason)),
            SwarmState::Locked => Err(ApiError::locked()),
        }
    }
}

/// Lets a handler take the backend as an argument.
impl FromRequestParts<Self> for Backend {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, backend: &Self) -> ApiResult<Self> {
        let lease = parts.headers.get(LEASE_HEADER).map(|value| {
            let id = value.to_str().ok().and_then(|id| id.parse().ok());
            id.ok_or_else(|| ApiError::bad_request("invalid X-Shoal-Lease: expected a lease's ID"))
        });
        let lease: Option<LeaseId> = lease.transpose()?;

        if let Some(id) = lease
            && let Some(control) = backend.membership.control()
            && let Some(caller) = parts.extensions.get::<Caller>()
            && control
                .local_state()
                .get(id)
                .is_some_and(|found| !caller.sees(&found.labels))
        {
            return Err(ApiError::lease_lost());
        }
        Ok(Self {
            lease,
            ..backend.clone()
        })
    }
}

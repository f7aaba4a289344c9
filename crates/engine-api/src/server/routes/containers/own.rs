//! Which container a request means, and what may be done with it.

use http::StatusCode;
use shoal_engine::{EngineError, events::Subject};
use shoal_types::TaskId;

use super::find;
use crate::{
    engine::{ContainerInfo, Selection},
    server::{
        Engine,
        error::{ApiError, ApiResult},
    },
};

impl From<shoal_engine::network::NetworkError> for ApiError {
    fn from(error: shoal_engine::network::NetworkError) -> Self {
        EngineError::from(error).into()
    }
}

impl From<EngineError> for ApiError {
    fn from(error: EngineError) -> Self {
        use shoal_engine::network::NetworkError;
        let status = match &error {
            EngineError::NotFound(_)
            | EngineError::NoImage(_)
            | EngineError::Missing(_)
            | EngineError::Network(NetworkError::NotFound(_)) => StatusCode::NOT_FOUND,
            EngineError::Conflict(_) | EngineError::Network(NetworkError::Exists(_)) => {
                StatusCode::CONFLICT
            }
            EngineError::Unchanged(_) => StatusCode::NOT_MODIFIED,
            EngineError::Forbidden(_)
            | EngineError::Network(
                NetworkError::Predefined(_)
                | NetworkError::Overlaps(_)
                | NetworkError::InUse { .. }
                | NetworkError::AddressTaken { .. },
            ) => StatusCode::FORBIDDEN,
            // Of a start, Docker's clients tell by the text how it ended.
            EngineError::Ambiguous(_)
            | EngineError::Invalid(_)
            | EngineError::Start { .. }
            | EngineError::Network(
                NetworkError::Invalid(_) | NetworkError::AddressOutside { .. },
            ) => StatusCode::BAD_REQUEST,
            EngineError::Network(_) | EngineError::Failed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let message = match &error {
            EngineError::Start { message, .. } => start_error(message),
            other => shoal_engine::error_chain(other),
        };
        Self::new(status, message)
    }
}

/// As Docker says it; its command line takes the exit code from these words.
fn start_error(message: &str) -> String {
    if !message.contains("exec: ") && !message.contains("unable to find user") {
        return message.to_owned();
    }
    format!(
        "failed to create task for container: failed to create shim task: OCI runtime create failed: \
         unable to start container process: {message}: unknown"
    )
}

impl Engine {
    /// The engine of users' containers.
    pub(crate) fn own(&self) -> ApiResult<shoal_engine::Engine> {
        let own = self.local.own();
        own.ok_or_else(|| ApiError::not_yet("running containers on this node"))
    }

    /// Finds the container that a command is for. A name or full id wins over an id prefix, whoever owns the container.
    pub(super) async fn target(&self, reference: &str) -> ApiResult<Target> {
        let own = self.own()?;
        let name = reference.strip_prefix('/').unwrap_or(reference);
        let is_exact = own.find(reference).is_ok_and(|found| {
            let blueprint = &found.desired.blueprint;
            blueprint.name == name || blueprint.id.as_str() == reference
        });
        if is_exact {
            return Ok(Target::Own(own));
        }
        let container = self.any(reference).await?;
        Ok(match container.task {
            Some(task) => Target::Task(task, Box::new(container)),
            None => Target::Own(own),
        })
    }

    /// Returns the engine for a command that containers of tasks do not accept.
    pub(crate) async fn changing(&self, reference: &str) -> ApiResult<shoal_engine::Engine> {
        let container = match self.target(reference).await? {
            Target::Own(own) => return Ok(own),
            Target::Task(_, container) => container,
        };
        let name = container.labels.get("com.docker.swarm.service.name");
        let service = name.map_or("its service", String::as_str);
        Err(ApiError::new(
            StatusCode::CONFLICT,
            format!(
                "container {} belongs to the service {service}, which sets its name, networks and restart policy: use \
                 \"service update\"",
                container.name
            ),
        ))
    }

    /// Finds any container of this node.
    pub(crate) async fn any(&self, reference: &str) -> ApiResult<ContainerInfo> {
        let selection = Selection::Named(reference);
        let containers = self.local.select_containers(selection).await?;
        find(&containers, reference).cloned()
    }
}

/// The owner of a container.
pub(super) enum Target {
    /// A user created it.
    Own(shoal_engine::Engine),
    Task(TaskId, Box<ContainerInfo>),
}

/// What events tell of a container.
pub(super) fn subject(container: &ContainerInfo) -> Subject {
    Subject {
        id: container.id,
        name: container.name.clone(),
        image: container.image.clone(),
        labels: container.labels.clone(),
        networks: Vec::new(),
        volumes: Vec::new(),
    }
}

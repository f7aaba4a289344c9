//! The errors of the engine's API.

use shoal_types::text::error_chain;

use crate::{container::error::StepError, network::error::NetworkError};

/// The messages are Docker's wherever Docker has an equivalent.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("No such container: {0}")]
    NotFound(String),
    #[error("No such image: {0}")]
    NoImage(String),
    /// The volume plugin `name` was not found.
    #[error("{message}")]
    NoPlugin { name: String, message: String },
    /// Another kind of object was not found.
    #[error("{0}")]
    Missing(String),
    #[error("multiple IDs found with provided prefix: {0}")]
    Ambiguous(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    InvalidSignal(String),
    #[error(
        "Conflict. The container name \"/{name}\" is already in use by container \"{user}\". You have to remove (or rename) that container to be able to reuse that name."
    )]
    NameInUse { name: String, user: String },
    /// The request conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// The operation is not allowed on this object.
    #[error("{0}")]
    Forbidden(String),
    /// The object is already in the requested state.
    #[error("{0}")]
    Unchanged(String),
    /// The program could not be started.
    #[error("{message}")]
    Start { message: String, code: i32 },
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error("{0}")]
    Failed(String),
}

impl EngineError {
    pub(crate) fn failed(error: impl std::error::Error) -> Self {
        Self::Failed(error_chain(&error))
    }

    pub(crate) fn invalid(error: impl std::error::Error) -> Self {
        Self::Invalid(error_chain(&error))
    }
}

impl From<StepError> for EngineError {
    fn from(error: StepError) -> Self {
        Self::Failed(error.into_text())
    }
}

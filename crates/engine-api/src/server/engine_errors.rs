//! Maps the errors of the engine and of its image store to HTTP statuses.

use http::StatusCode;
use shoal_engine::{
    EngineError,
    image::{LookupError, PullError, RegistryError, RemoveError, ResolveError, TagError},
};
use shoal_types::text::error_chain;

use super::error::ApiError;
use crate::wire::{ErrorCode, docker_phrases};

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
            | EngineError::NoPlugin { .. }
            | EngineError::Missing(_)
            | EngineError::Network(NetworkError::NotFound(_)) => StatusCode::NOT_FOUND,
            EngineError::Conflict(_)
            | EngineError::NameInUse { .. }
            | EngineError::Network(NetworkError::Exists(_)) => StatusCode::CONFLICT,
            EngineError::Unchanged(_) => StatusCode::NOT_MODIFIED,
            EngineError::Forbidden(_)
            | EngineError::Network(
                NetworkError::Predefined(_)
                | NetworkError::Overlaps(_)
                | NetworkError::Forbidden(_)
                | NetworkError::InUse { .. }
                | NetworkError::AddressTaken { .. },
            ) => StatusCode::FORBIDDEN,

            EngineError::Ambiguous(_)
            | EngineError::Invalid(_)
            | EngineError::InvalidSignal(_)
            | EngineError::Start {
                code: 126 | 127, ..
            }
            | EngineError::Network(
                NetworkError::Invalid(_)
                | NetworkError::Parent(_)
                | NetworkError::AddressOutside { .. },
            ) => StatusCode::BAD_REQUEST,
            EngineError::Network(_) | EngineError::Failed(_) | EngineError::Start { .. } => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        let message = match &error {
            EngineError::Start { message, .. } => docker_phrases::start_error(message),
            other => error_chain(other),
        };
        let response = Self::new(status, message);
        match &error {
            EngineError::NotFound(name) => response.with_object("container", name),
            EngineError::NoImage(name) => response.with_object("image", name),
            EngineError::NoPlugin { name, .. } => response.with_object("plugin", name),
            EngineError::Network(NetworkError::NotFound(name)) => {
                response.with_object("network", name)
            }
            EngineError::InvalidSignal(_) => response.with_code(ErrorCode::InvalidSignal),
            EngineError::NameInUse { .. } | EngineError::Network(NetworkError::InUse { .. }) => {
                response.with_code(ErrorCode::InUse)
            }
            _ => response,
        }
    }
}

impl From<LookupError> for ApiError {
    fn from(error: LookupError) -> Self {
        match error {
            LookupError::NotFound(reference) => EngineError::NoImage(reference).into(),
            LookupError::Ambiguous(_) => Self::bad_request(error.to_string()),
        }
    }
}

pub(super) fn pull_error(reference: &str, error: PullError) -> ApiError {
    match error {
        PullError::Reference(error) => {
            ApiError::bad_request(error.to_string()).with_code(ErrorCode::InvalidReference)
        }
        PullError::Registry(error) => registry_error(reference, &error),
        error @ PullError::Failed { .. } => {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, error_chain(&error))
        }
    }
}

pub(super) fn resolve_error(reference: &str, error: ResolveError) -> ApiError {
    match error {
        ResolveError::Reference(error) => ApiError::bad_request(error.to_string()),
        ResolveError::Server(_) => ApiError::bad_request(error.to_string()),
        ResolveError::Registry(error) => registry_error(reference, &error),
        ResolveError::Document(error) => failed(&format!("read the image {reference}"), &error),
    }
}

fn registry_error(reference: &str, error: &RegistryError) -> ApiError {
    let response = match error {
        RegistryError::Unauthorized { .. } => {
            ApiError::new(StatusCode::UNAUTHORIZED, error_chain(error))
        }
        _ if error.is_not_found() => ApiError::new(StatusCode::NOT_FOUND, error_chain(error)),
        _ => failed(&format!("query the registry for {reference}"), error),
    };
    match error {
        RegistryError::ManifestUnknown { .. } => response.with_code(ErrorCode::ManifestUnknown),
        RegistryError::TooManyRequests { .. } => response.with_code(ErrorCode::RateLimited),
        _ => response,
    }
}

pub(super) fn tag_error(reference: &str, error: TagError) -> ApiError {
    match error {
        TagError::Lookup(error) => error.into(),
        TagError::Reference(error) => ApiError::bad_request(error.to_string()),
        TagError::Digest => ApiError::bad_request(error.to_string()),
        TagError::Index(error) => failed(&format!("tag {reference}"), &error),
    }
}

pub(super) fn remove_error(reference: &str, error: RemoveError) -> ApiError {
    match error {
        RemoveError::Lookup(error) => error.into(),
        RemoveError::Index(error) => failed(&format!("remove {reference}"), &error),
        conflict => ApiError::new(StatusCode::CONFLICT, conflict.to_string()),
    }
}

pub(super) fn failed(action: &str, cause: &dyn std::error::Error) -> ApiError {
    let message = format!("failed to {action}: {}", error_chain(cause));
    ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message)
}

//! Error responses: the status and message that Docker's clients expect, and a code for programs.

use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use shoal_types::{
    object::Kind,
    text::{error_chain, without_error_numbers},
};

use crate::{
    convert::SpecError,
    swarm::{ControlError, SwarmError},
    wire::{ErrorBody, ErrorCode, ObjectRef, docker_phrases, json},
};

/// An error response. See [`ErrorBody`] for the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    pub(crate) code: ErrorCode,
    pub(crate) field: Option<String>,
    pub(crate) object: Option<ObjectRef>,
    /// The exceptions that the caller's token lacks.
    pub(crate) missing: Box<[shoal_types::Allow]>,
    /// This manager is not the leader, and the request had no effect.
    pub(crate) not_leader: bool,
}

/// Marks the response of an [`ApiError`] with `not_leader`, in its extensions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NotLeader;

pub(crate) type ApiResult<T> = Result<T, ApiError>;

pub(crate) fn invalid(field: &str, problem: impl std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("invalid {field}: {problem}")).with_field(field)
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            code: status.into(),
            field: None,
            object: None,
            missing: Box::default(),
            not_leader: false,
        }
    }

    pub(crate) fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    pub(crate) fn with_field(self, field: &str) -> Self {
        let field = (!field.is_empty()).then(|| field.to_owned());
        Self { field, ..self }
    }

    /// Names the object that was not found.
    pub(crate) fn with_object(self, kind: &str, name: &str) -> Self {
        let object = Some(ObjectRef::new(kind, name));
        Self { object, ..self }
    }

    /// Reports that the request had `effect` before it failed, so that it is not retried on another manager.
    pub(crate) fn after_effect(self, effect: &str) -> Self {
        Self {
            message: format!("{effect}: {}", self.message),
            not_leader: false,
            ..self
        }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, message)
    }

    /// A missing network or swarm object, in Docker's wording.
    pub(crate) fn not_found(kind: &str, reference: &str) -> Self {
        let message = format!("{kind} {reference} not found");
        Self::new(StatusCode::NOT_FOUND, message).with_object(kind, reference)
    }

    /// A missing container or image, in Docker's wording.
    pub(crate) fn no_such(kind: &str, reference: &str) -> Self {
        let message = format!("No such {kind}: {reference}");
        Self::new(StatusCode::NOT_FOUND, message).with_object(kind, reference)
    }

    /// A feature of Docker that Shoal does not have yet.
    pub(crate) fn not_yet(what: &str) -> Self {
        let message = format!("{what} is not supported by shoal yet");
        Self::new(StatusCode::NOT_IMPLEMENTED, message)
    }

    /// The request names a lease that is no longer held.
    pub(crate) fn lease_lost() -> Self {
        let message = "the deployment has lost its lease: another deployment took over, or the stack was removed";
        Self::new(StatusCode::CONFLICT, message).with_code(ErrorCode::LeaseLost)
    }

    /// Another manager is the leader.
    pub(crate) fn not_the_leader() -> Self {
        let text = docker_phrases::rpc_error("Unavailable", "this manager is not the leader");
        Self {
            not_leader: true,
            ..Self::unavailable(text)
        }
    }

    pub(crate) fn no_swarm() -> Self {
        Self::unavailable(
            "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" \
             to connect this node to swarm and try again.",
        )
    }

    pub(crate) fn locked() -> Self {
        Self::unavailable(
            "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to \
             unlock it.",
        )
    }

    /// The node is being promoted.
    pub(crate) fn not_yet_a_manager() -> Self {
        Self::unavailable(
            "This node is not a swarm manager. Manager is being prepared or has trouble connecting \
             to the cluster.",
        )
    }

    pub(crate) fn not_a_manager() -> Self {
        Self::unavailable(
            "This node is not a swarm manager. Worker nodes can't be used to view or modify \
             cluster state. Please run this command on a manager node or promote the current \
             node to a manager.",
        )
    }
}

/// A longer message is quoting the request, so its middle is removed.
const MESSAGE_LIMIT: usize = 4096;

fn clipped(mut message: String) -> String {
    if message.len() > MESSAGE_LIMIT {
        let (head, tail) = (MESSAGE_LIMIT / 2, message.len() - MESSAGE_LIMIT / 2);
        let start = message.floor_char_boundary(head);
        let end = message.ceil_char_boundary(tail);
        message.replace_range(start..end, " … ");
    }
    message
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let body = json::to_bytes(&ErrorBody {
            message: clipped(without_error_numbers(&self.message)),
            code: Some(self.code),
            field: self.field.map(clipped),
            object: self
                .object
                .filter(|object| object.name.len() <= MESSAGE_LIMIT),
        });
        let headers = [(header::CONTENT_TYPE, "application/json")];
        let mut response = (self.status, headers, body).into_response();
        if self.not_leader {
            response.extensions_mut().insert(NotLeader);
        }
        response
    }
}

impl From<SpecError> for ApiError {
    fn from(error: SpecError) -> Self {
        let status = match &error {
            SpecError::Invalid { .. } => StatusCode::BAD_REQUEST,
            SpecError::Forbidden { .. } => StatusCode::FORBIDDEN,
            SpecError::Unsupported { .. } => StatusCode::NOT_IMPLEMENTED,
            SpecError::NotFound { .. } => StatusCode::NOT_FOUND,
        };
        let response = Self::new(status, error.to_string());
        let response = response.with_code(error.code()).with_field(error.field());
        match &error {
            SpecError::NotFound {
                kind, reference, ..
            } => response.with_object(kind, reference),
            _ => response,
        }
    }
}

impl From<json::ReadError> for ApiError {
    fn from(error: json::ReadError) -> Self {
        Self::bad_request(error_chain(&error))
    }
}

impl From<ControlError> for ApiError {
    /// Docker passes on the manager's gRPC errors in this form, and clients look for it.
    fn from(error: ControlError) -> Self {
        let rpc =
            |status, code, text: &str| Self::new(status, docker_phrases::rpc_error(code, text));
        let text = error_chain(&error);
        match error {
            ControlError::Invalid { field, message } => {
                let text = crate::convert::with_field(&message, &field);
                rpc(StatusCode::BAD_REQUEST, "InvalidArgument", &text).with_field(&field)
            }
            ControlError::NotFound {
                kind: Kind::Lease, ..
            } => Self::lease_lost(),
            ControlError::NotFound { kind, reference } => {
                Self::not_found(kind.as_str(), &reference)
            }
            ControlError::NameConflict { kind, name } => {
                let text = match kind {
                    // Clients compare SwarmKit's shorter message for these two kinds.
                    Kind::Secret | Kind::Config => format!("{kind} {name} already exists"),
                    _ => text,
                };
                rpc(StatusCode::CONFLICT, "AlreadyExists", &text)
            }
            ControlError::InUse { .. } | ControlError::Precondition { .. } => {
                rpc(StatusCode::BAD_REQUEST, "FailedPrecondition", &text)
                    .with_code(ErrorCode::InUse)
            }
            ControlError::OutOfSequence { .. } => {
                rpc(StatusCode::INTERNAL_SERVER_ERROR, "Unknown", &text)
                    .with_code(ErrorCode::OutOfSequence)
            }
            ControlError::NotSupported { .. } => {
                rpc(StatusCode::NOT_IMPLEMENTED, "Unimplemented", &text)
            }
            ControlError::NoLeader { leader: Some(_) } => Self::not_the_leader(),
            ControlError::NoLeader { leader: None } => Self {
                not_leader: true,
                ..rpc(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", &text)
            },
            ControlError::NoQuorum { .. }
            | ControlError::NoCluster
            | ControlError::Unavailable { .. } => {
                rpc(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", &text)
            }
        }
    }
}

impl From<SwarmError> for ApiError {
    fn from(error: SwarmError) -> Self {
        let status = match error {
            SwarmError::Coded { code, error } => return Self::from(*error).with_code(code),
            SwarmError::Missing(_) => StatusCode::NOT_FOUND,
            SwarmError::Invalid(_) => StatusCode::BAD_REQUEST,
            SwarmError::Unauthorized(_) => StatusCode::UNAUTHORIZED,
            SwarmError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            SwarmError::Failed { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error_chain(&error))
    }
}

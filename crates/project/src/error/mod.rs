//! The errors of operations on projects.

pub mod hints;

use std::{any::Any, io, path::Path};

use http::StatusCode;
use shoal_api_types::{
    client::ClientError,
    convert::SpecError,
    wire::{ErrorBody, ErrorCode, ObjectRef, docker_phrases},
};
use shoal_compose::{error::LoadError, syntax::BadValue};
use shoal_types::{TaskCause, unattended::Outcome};

pub use shoal_compose::error::lower_os;

pub type Result<T = (), E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
#[expect(
    clippy::error_impl_error,
    reason = "every operation of the crate returns it"
)]
pub enum Error {
    /// An error response of the daemon.
    #[error("Error response from daemon: {}", .body.message)]
    Refused { status: u16, body: Box<ErrorBody> },
    /// An object that the command looked up itself and did not find.
    #[error("{}", .0.message)]
    NotFound(Box<ErrorBody>),
    /// Another error with text around it.
    #[error("{before}{error}{after}")]
    Wrapped {
        before: String,
        error: Box<Self>,
        after: String,
    },
    /// Another error, with its meaning for an unattended deployment.
    #[error("{error}")]
    Stopped { outcome: Outcome, error: Box<Self> },
    /// Another error with a value that only the caller understands. Operations pass it on.
    #[error("{error}")]
    Tagged {
        tag: Box<dyn Any + Send + Sync>,
        error: Box<Self>,
    },
    /// An API call failed without a response from the daemon, or the response is malformed.
    #[error("{0}{hint}", hint = hints::for_transport(.0))]
    Client(ClientError),

    #[error(transparent)]
    Value(#[from] BadValue),
    #[error("{0}")]
    Message(String),
    #[error("{} failed: {}{}", .0.service, .0.cause, .0.details)]
    Service(Box<ServiceFailure>),
    /// Another deployment was faster, and this one has changed nothing.
    #[error("{0}")]
    Overtaken(String),
    #[error(
        "the stack has changed since the plan was made; nothing was deployed. Run the command again"
    )]
    Outdated,
    /// Only a deployment from the project's files can resolve this.
    #[error("{0}")]
    NeedsFiles(String),
    /// The caller has cancelled the operation.
    #[error("")]
    Interrupted,
    /// The operation has failed, and has already told the user why.
    #[error("")]
    Reported,
    /// The errors of a command that continued with its other arguments, one per line.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<Self>),
    #[error("{path}: {}", lower_os(.source))]
    File {
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("failed to write output: {}", lower_os(.0))]
    Output(#[source] io::Error),
}

/// A service that has not become ready.
#[derive(Debug, PartialEq, Eq)]
pub struct ServiceFailure {
    pub service: String,
    pub cause: String,
    /// The ID of the task whose output explains the failure.
    pub task: Option<String>,
    /// The lines that follow the cause.
    pub details: String,
}

impl ServiceFailure {
    /// Returns whether a registry has not delivered the image, which says nothing about the release.
    pub fn is_failed_pull(&self) -> bool {
        TaskCause::from_text(&self.cause) == Some(TaskCause::PullFailed)
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused { status, body } => Self::refused(status, *body),
            error => Self::Client(error),
        }
    }
}

impl From<SpecError> for Error {
    fn from(error: SpecError) -> Self {
        Self::Message(error.to_string())
    }
}

impl From<LoadError> for Error {
    fn from(error: LoadError) -> Self {
        Self::Message(error.to_string())
    }
}

impl Error {
    pub fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    /// Converts an error response, without the wrappers that the daemon adds for Docker's clients.
    pub fn refused(status: StatusCode, mut body: ErrorBody) -> Self {
        body.message = own_commands(&docker_phrases::reason(&body.message));
        if docker_phrases::is_unknown_route(&body.message) {
            body.message
                .push_str(": this command needs a Shoal daemon of this client's release");
        }
        Self::Refused {
            status: status.as_u16(),
            body: Box::new(body),
        }
    }

    pub fn not_found(kind: &str, name: &str, message: String) -> Self {
        Self::NotFound(Box::new(ErrorBody {
            code: Some(ErrorCode::NotFound),
            object: Some(ObjectRef::new(kind, name)),
            ..ErrorBody::new(message)
        }))
    }

    /// Puts text around the error. Unlike formatting it into a new message, this keeps its code and its hints.
    #[must_use]
    pub fn wrap(self, before: impl Into<String>, after: impl Into<String>) -> Self {
        Self::Wrapped {
            before: before.into(),
            error: Box::new(self),
            after: after.into(),
        }
    }

    #[must_use]
    pub fn with_outcome(self, outcome: Outcome) -> Self {
        let error = Box::new(self);
        Self::Stopped { outcome, error }
    }

    /// Returns the error without the text and the marks that were put around it.
    pub fn root(&self) -> &Self {
        match self {
            Self::Wrapped { error, .. }
            | Self::Stopped { error, .. }
            | Self::Tagged { error, .. } => error.root(),
            _ => self,
        }
    }

    /// The code of the daemon's response. dockerd sends none.
    pub fn code(&self) -> Option<ErrorCode> {
        match self.root() {
            Self::Refused { body, .. } | Self::NotFound(body) => body.code,
            _ => None,
        }
    }

    /// Whether an update lost a race with another one.
    pub fn is_out_of_sequence(&self) -> bool {
        let Self::Refused { body, .. } = self else {
            return false;
        };
        match body.code {
            Some(code) => code == ErrorCode::OutOfSequence,
            None => docker_phrases::is_out_of_sequence(&body.message),
        }
    }

    /// Whether creating a container failed for lack of its image.
    pub fn is_missing_image(&self) -> bool {
        let Self::Refused { status: 404, body } = self else {
            return false;
        };
        match &body.object {
            Some(object) => object.kind == "image",
            None => docker_phrases::is_missing_image(&body.message),
        }
    }

    /// Returns the bodies of all errors that this one contains, so that hints can be added to their messages.
    pub fn bodies(&mut self) -> Vec<&mut ErrorBody> {
        match self {
            Self::Refused { body, .. } | Self::NotFound(body) => vec![&mut **body],
            Self::Wrapped { error, .. }
            | Self::Stopped { error, .. }
            | Self::Tagged { error, .. } => error.bodies(),
            Self::Several(errors) => errors.iter_mut().flat_map(Self::bodies).collect(),
            _ => Vec::new(),
        }
    }

    pub fn file(path: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }

    pub fn path(path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        Self::file(path.display().to_string())
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }

    /// Whether standard output was closed by its reader.
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Whether there is no message left to print.
    pub fn is_silent(&self) -> bool {
        match self {
            Self::Tagged { error, .. } => error.is_silent(),
            error => matches!(error, Self::Interrupted | Self::Reported) || error.is_broken_pipe(),
        }
    }

    /// Fails with the collected errors, if there are any.
    pub fn all(errors: Vec<Self>) -> Result {
        if errors.is_empty() {
            Ok(())
        } else {
            Err(Self::Several(errors))
        }
    }
}

/// Replaces quoted `docker` commands in a message with `shoal` commands.
pub fn own_commands(message: &str) -> String {
    let quotes = ["\"", "'", "`"].into_iter();
    quotes.fold(message.to_owned(), |message, quote| {
        message.replace(&format!("{quote}docker "), &format!("{quote}shoal "))
    })
}

/// Prefixes an error with the operation and the object.
pub fn failed<'a, E: Into<Error>>(
    verb: &'a str,
    noun: &'a str,
    name: &'a str,
) -> impl FnOnce(E) -> Error + 'a {
    move |error| {
        error
            .into()
            .wrap(format!("failed to {verb} {noun} {name}: "), "")
    }
}

/// Returns whether `error` says nothing about the request itself, which may have taken effect.
pub fn is_transient(error: &Error) -> bool {
    match error.root() {
        Error::Client(error) => matches!(
            error,
            ClientError::Unreachable { .. }
                | ClientError::Dial(_)
                | ClientError::Transport { .. }
                | ClientError::Lost(_)
        ),
        error => matches!(
            error.code(),
            Some(ErrorCode::Unavailable | ErrorCode::Internal)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(status: u16, json: &str) -> Error {
        let status = StatusCode::from_u16(status).unwrap();
        Error::refused(status, ErrorBody::parse(status, json.as_bytes()))
    }

    #[test]
    fn advice_from_the_daemon_names_this_program() {
        assert_eq!(
            own_commands("Use \"docker swarm init\" or 'docker login' for docker.io/a"),
            "Use \"shoal swarm init\" or 'shoal login' for docker.io/a"
        );
    }

    #[test]
    fn dockers_phrase_decides_when_the_daemon_sends_no_code() {
        let image = r#"{"message":"m","code":"not_found","object":{"kind":"image","name":"a"}}"#;
        assert!(response(404, image).is_missing_image());
        assert!(response(404, r#"{"message":"No such image: a:latest"}"#).is_missing_image());
        assert!(!response(404, r#"{"message":"No such container: a"}"#).is_missing_image());
        assert!(!response(404, r#"{"message":"m","code":"not_found"}"#).is_missing_image());

        assert!(response(500, r#"{"message":"m","code":"out_of_sequence"}"#).is_out_of_sequence());
        let stale = r#"{"message":"rpc error: code = Unknown desc = update out of sequence"}"#;
        assert!(response(500, stale).is_out_of_sequence());
        assert!(!response(500, r#"{"message":"m"}"#).is_out_of_sequence());
        assert!(!response(500, r#"{"message":"m","code":"internal"}"#).is_out_of_sequence());
        assert!(!response(400, r#"{"message":"m"}"#).is_out_of_sequence());
    }

    #[test]
    fn errors_of_the_system_read_as_elsewhere() {
        let missing = std::fs::read("/does/not/exist").map_err(Error::file("open /a"));
        let message = missing.unwrap_err().to_string();
        assert_eq!(message, "open /a: no such file or directory");
    }
}

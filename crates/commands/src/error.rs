//! What a command fails with, and the exit code that scripts see for it.

use std::{io, process::ExitCode};

use shoal_api_types::client::Endpoint;

use crate::{
    opts::{BadValue, list::lower_os},
    template::TemplateError,
};

pub type Result<T = (), E = CliError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// The daemon's own words.
    #[error("Error response from daemon: {message}")]
    Refused { status: u16, message: String },
    #[error(
        "Cannot connect to the Shoal daemon at {endpoint}. Is the daemon running? Start it with: shoal daemon"
    )]
    Unreachable {
        endpoint: Endpoint,
        #[source]
        source: io::Error,
    },
    #[error(
        "permission denied while trying to connect to the Shoal daemon socket at {endpoint}. Run this as root or join the group that owns the socket (the daemon's --group)"
    )]
    Forbidden { endpoint: Endpoint },
    #[error("error during connect: {method} {path}: {source}")]
    Transport {
        method: http::Method,
        path: String,
        #[source]
        source: hyper::Error,
    },
    #[error("the daemon's answer to {method} {path} is not JSON: {source}")]
    Answer {
        method: http::Method,
        path: String,
        #[source]
        source: serde_json::Error,
    },
    #[error("connection to the daemon lost: {0}")]
    Lost(#[source] hyper::Error),
    #[error(transparent)]
    Frame(#[from] shoal_api_types::wire::FrameError),
    #[error("template parsing error: {0}")]
    Template(#[from] TemplateError),
    #[error(transparent)]
    Value(#[from] BadValue),
    /// Wrong use of the command line, with the usage text.
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Message(String),
    /// What this process ends with is not its own doing, but that of a container's program; or a script can tell by `code`
    /// why there is none. An empty message is not printed.
    #[error("{message}")]
    Ended { code: u8, message: String },
    /// One line an error, when a command goes on with its other arguments.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<Self>),
    #[error("{path}: {}", lower_os(.source))]
    File {
        path: String,
        #[source]
        source: io::Error,
    },
    #[error("write output: {}", lower_os(.0))]
    Output(#[source] io::Error),
}

/// The reader of our output went away; a shell shows this for a program that SIGPIPE ended.
const BROKEN_PIPE: u8 = 128 + 13;

/// Wrong use of flags, as in Docker.
pub(crate) const USAGE: u8 = 125;

impl CliError {
    /// Ctrl-C, with the status that a shell shows for it.
    pub(crate) const INTERRUPTED: Self = Self::Ended {
        code: 128 + 2,
        message: String::new(),
    };

    /// A failure whose reason was shown already.
    pub(crate) const SAID: Self = Self::Ended {
        code: 1,
        message: String::new(),
    };

    pub fn message(text: impl Into<String>) -> Self {
        Self::Message(text.into())
    }

    pub fn file(path: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }

    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { status: 404, .. })
    }

    /// Whether nobody is there to read even this error.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }

    /// Whether there is nothing to say that has not been said.
    pub fn is_silent(&self) -> bool {
        self.is_broken_pipe() || matches!(self, Self::Ended { message, .. } if message.is_empty())
    }

    pub fn exit_code(&self) -> ExitCode {
        match self {
            Self::Ended { code, .. } => ExitCode::from(*code),
            Self::Usage(_) => ExitCode::from(USAGE),
            error if error.is_broken_pipe() => ExitCode::from(BROKEN_PIPE),
            _ => ExitCode::FAILURE,
        }
    }

    /// Ends a command early, after the errors that it has put off are told.
    pub(crate) fn after(self, errors: Vec<Self>) -> Self {
        for error in errors {
            crate::output::note(error.to_string());
        }
        self
    }

    /// Ends a command that went through all its arguments.
    pub(crate) fn all(errors: Vec<Self>) -> Result {
        if errors.is_empty() {
            Ok(())
        } else {
            Err(Self::Several(errors))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_system_read_as_elsewhere() {
        let missing = std::fs::read("/does/not/exist").map_err(CliError::file("open /a"));
        let message = missing.unwrap_err().to_string();
        assert_eq!(message, "open /a: no such file or directory");
    }
}

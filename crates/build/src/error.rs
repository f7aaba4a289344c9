//! The error of a build.

use crate::parse::{Lines, ParseError};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// A step's command exited with an error.
    #[error("process {command:?} did not complete successfully: exit code: {code}")]
    Command {
        command: String,
        code: i32,
        lines: Lines,
    },
    /// A step's registry is unavailable, lacks the image or refuses the login. That may be temporary.
    #[error("{problem}")]
    Outage { problem: String, lines: Lines },
    /// A step failed for another reason.
    #[error("{problem}")]
    Step { problem: String, lines: Lines },
    /// The request is invalid, or one of its inputs is unavailable.
    #[error("{0}")]
    Request(String),
    /// An internal error of the daemon.
    #[error("{0}")]
    Failed(String),
}

impl BuildError {
    pub fn request(message: impl ToString) -> Self {
        Self::Request(message.to_string())
    }

    /// Returns the lines of the Dockerfile that caused the error.
    pub fn lines(&self) -> Option<Lines> {
        match self {
            Self::Parse(error) => Some(error.lines).filter(|lines| lines.first > 0),
            Self::Command { lines, .. } | Self::Outage { lines, .. } | Self::Step { lines, .. } => {
                Some(*lines)
            }
            Self::Request(_) | Self::Failed(_) => None,
        }
    }
}

//! The error of a step in a container's lifecycle.

use shoal_types::text::error_chain;

/// A failed step, as text that includes its causes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepError {
    /// A retry would fail in the same way.
    Permanent(String),
    /// A problem of the node that may go away, such as a restart of the supervisor.
    Transient(String),
}

impl StepError {
    pub fn transient(error: impl std::error::Error) -> Self {
        Self::Transient(error_chain(&error))
    }

    pub fn permanent(error: impl std::error::Error) -> Self {
        Self::Permanent(error_chain(&error))
    }

    pub fn into_text(self) -> String {
        match self {
            Self::Permanent(text) | Self::Transient(text) => text,
        }
    }
}

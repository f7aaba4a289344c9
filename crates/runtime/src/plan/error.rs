//! The error for an invalid or unsupported spec.

use crate::seccomp::SeccompError;

/// Why a request is invalid.
#[derive(Debug, thiserror::Error)]
pub enum InvalidSpec {
    /// A part of the OCI spec that this runtime does not support.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// An invalid value.
    #[error("{field}: {reason}")]
    Invalid {
        /// The path of the field in the request.
        field: &'static str,
        /// What is wrong with its value.
        reason: String,
    },
    /// The seccomp section cannot be compiled.
    #[error(transparent)]
    Seccomp(#[from] SeccompError),
}

impl InvalidSpec {
    pub(super) fn unsupported(field: &str) -> Self {
        Self::Unsupported(field.to_owned())
    }

    pub(super) fn unsupported_text(field: String) -> Self {
        Self::Unsupported(field)
    }

    pub(crate) fn invalid(field: &'static str, reason: String) -> Self {
        Self::Invalid { field, reason }
    }
}

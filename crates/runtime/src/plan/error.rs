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
    pub(super) fn unsupported(field: impl Into<String>) -> Self {
        Self::Unsupported(field.into())
    }

    pub(crate) fn invalid(field: &'static str, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self::Invalid { field, reason }
    }
}

//! The error for a spec that is refused.

use shoal_types::spec::LogDriverError;

use crate::wire::ErrorCode;

/// The reason why a spec was refused. The message uses Docker's wording if Docker has the same error, and ends with the path of
/// the field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("{}", with_field(message, field))]
    Invalid {
        field: String,
        message: String,
        code: ErrorCode,
    },
    #[error("{message} ({field})")]
    Forbidden { field: String, message: String },
    /// Docker supports the field, but Shoal does not.
    #[error("{field} is not supported: {message}")]
    Unsupported { field: String, message: String },
    #[error("{kind} {reference} not found ({field})")]
    NotFound {
        field: String,
        kind: &'static str,
        reference: String,
    },
}

impl SpecError {
    pub fn invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            message: message.into(),
            code: ErrorCode::InvalidArgument,
        }
    }

    /// Replaces the error code if this error reports an invalid value. Other errors are returned unchanged.
    #[must_use]
    pub fn with_code(mut self, specific: ErrorCode) -> Self {
        if let Self::Invalid { code, .. } = &mut self {
            *code = specific;
        }
        self
    }

    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid { code, .. } => *code,
            Self::Forbidden { .. } => ErrorCode::Forbidden,
            Self::Unsupported { .. } => ErrorCode::NotImplemented,
            Self::NotFound { .. } => ErrorCode::NotFound,
        }
    }

    /// The path of the field at fault; empty if it is not known.
    pub fn field(&self) -> &str {
        let (Self::Invalid { field, .. }
        | Self::Forbidden { field, .. }
        | Self::Unsupported { field, .. }
        | Self::NotFound { field, .. }) = self;
        field
    }

    /// Creates the error for an unknown log driver, an unknown log option or an invalid option value.
    pub fn log_driver(field: impl Into<String>, error: &LogDriverError) -> Self {
        let invalid = Self::invalid(field, error.to_string());
        match error {
            LogDriverError::Driver { .. } => invalid.with_code(ErrorCode::InvalidLogDriver),
            _ => invalid,
        }
    }

    pub fn forbidden(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Forbidden {
            field: field.into(),
            message: message.into(),
        }
    }

    pub fn unsupported(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::Unsupported {
            field: field.into(),
            message: message.into(),
        }
    }
}

/// Appends the path of a field to a message, unless the path is empty.
pub fn with_field(message: &str, field: &str) -> String {
    match field {
        "" => message.to_owned(),
        field => format!("{message} ({field})"),
    }
}

pub type Result<T, E = SpecError> = std::result::Result<T, E>;

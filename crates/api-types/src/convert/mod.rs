//! Converts services, container specs and the swarm between Docker's JSON and the stored types.
//!
//! Conversion to the stored types checks everything that can be checked without other objects; the manager checks the rest.
//! A field that cannot be stored is refused by name, so that no setting is silently lost.

mod attachment;
mod client_diff;
pub mod container;
mod kept;
mod mount;
mod possible;
mod reference;
mod service;
mod service_out;
mod swarm;

use std::time::Duration;

use shoal_types::{
    object::Meta,
    spec::{LogDriverError, check_name},
};

pub use self::{
    attachment::{Resolve, service_warnings},
    kept::kept_spec,
    mount::{mount, tmpfs_option},
    possible::{check_container, for_container},
    service::service_spec,
    service_out::{
        generic_resources, health_check, port_config, service, service_spec_out, task_spec_out,
        ulimit,
    },
    swarm::{
        CERTIFICATE_LIFE, cluster_info, parse_unlock_key, snapshots, swarm, swarm_spec, tls_info,
        unlock_key,
    },
};
use crate::wire::{ErrorCode, Time, Version};

/// Why a spec was refused. The message is Docker's if Docker has one, followed by the field.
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

    /// Sets a specific code on an invalid value.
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

    /// Reports a log driver or option that does not exist, or a bad value of an option.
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

/// Refuses `field` unless it is empty.
pub fn only_empty<T: Default + PartialEq>(value: &T, field: &str, why: &str) -> Result<()> {
    if *value == T::default() {
        Ok(())
    } else {
        Err(SpecError::unsupported(field, why))
    }
}

/// Converts nanoseconds, refusing negative values.
pub fn duration(nanos: i64, field: &str, message: &str) -> Result<Duration> {
    u64::try_from(nanos)
        .map(Duration::from_nanos)
        .map_err(|_| SpecError::invalid(field, message))
}

pub fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

pub fn version(meta: &Meta) -> Version {
    Version {
        index: meta.version.0,
    }
}

pub fn created(meta: &Meta) -> Time {
    Time::from(meta.created_at)
}

/// Returns the update time, which is set on every write.
pub fn updated(meta: &Meta) -> Time {
    Time::from(meta.updated_at)
}

/// Checks the name of a service or network.
pub fn dns_name(name: &str, field: &str) -> Result<()> {
    check_name(name).map_err(|error| SpecError::invalid(field, error.to_string()))
}

#[cfg(test)]
mod tests;

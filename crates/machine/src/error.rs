//! The errors of providers, by what the caller may do next.

pub type Result<T = ()> = std::result::Result<T, MachineError>;

#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// Nothing has changed, and repeating the request would not help.
    #[error("{0}")]
    Refused(String),
    /// The object does not exist.
    #[error("{0}")]
    Missing(String),
    /// Nothing has changed, and the request may succeed later.
    #[error("{0}")]
    Retry(String),
    /// The request may have had its effect.
    #[error("{0}")]
    Unknown(String),
    /// The provider has accepted the request, and then failed to carry it out.
    #[error("{0}")]
    Failed(String),
}

impl MachineError {
    /// Returns a function that describes a failure of this computer, such as "failed to run ssh".
    pub(crate) fn local<E: std::fmt::Display>(action: &str) -> impl FnOnce(E) -> Self {
        move |error| Self::Refused(format!("failed to {action}: {error}"))
    }
}

/// Turns a missing object into `None`.
pub(crate) fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(MachineError::Missing(_)) => Ok(None),
        result => result.map(Some),
    }
}

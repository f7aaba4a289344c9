//! The error of loading a project.

use std::io;

pub type Result<T = (), E = LoadError> = std::result::Result<T, E>;

/// A message for the user, with one line for each problem.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(String);

impl LoadError {
    pub fn message(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn file(path: &str) -> impl FnOnce(io::Error) -> Self {
        move |error| Self(format!("{path}: {}", lower_os(&error)))
    }
}

/// Formats an OS error in lower case and without its number, as Go does.
pub fn lower_os(error: &io::Error) -> String {
    let text = error.to_string();
    if error.raw_os_error().is_none() {
        return text;
    }
    let text = text.split(" (os error").next().unwrap_or("");
    text.to_lowercase()
}

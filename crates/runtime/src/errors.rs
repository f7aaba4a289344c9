//! Helpers for formatting and ignoring errors.

use std::io;
use std::path::{Path, PathBuf};

/// Formats an OS error as Go does: in lower case, without the error number.
pub(crate) fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut letters = text.chars();
    letters
        .next()
        .map(|first| first.to_lowercase().chain(letters).collect())
        .unwrap_or_default()
}

/// Formats an error with its causes, for a reply.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}

/// A file operation that failed.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} {}", path.display())]
pub(crate) struct PathError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

/// Returns a function that adds the failed action and its path to an I/O error.
pub(crate) fn at(action: &'static str, path: &Path) -> impl Fn(io::Error) -> PathError {
    move |source| PathError {
        action,
        path: path.to_path_buf(),
        source,
    }
}

/// Treats an error of the given kind as success.
pub(crate) fn ignore(
    kind: io::ErrorKind,
    result: Result<(), impl Into<io::Error>>,
) -> io::Result<()> {
    match result.map_err(Into::<io::Error>::into) {
        Err(error) if error.kind() == kind => Ok(()),
        result => result,
    }
}

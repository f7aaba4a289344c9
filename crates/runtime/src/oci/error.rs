//! The errors of the OCI runtime's commands.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;

use crate::cgroup::CgroupError;
use crate::errors::chain;
use crate::plan::InvalidSpec;

/// Why a command failed. Callers match some of these messages: containerd looks for "does not exist" and "not running", and
/// podman for the errors of a program that cannot be executed.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// There is no container of this id.
    #[error("container does not exist")]
    Missing,
    /// A container with this id already exists.
    #[error("container with given ID already exists")]
    Exists,
    /// The id is not a valid name for directories and cgroups.
    #[error(
        "invalid container ID {0:?}: it must match [a-zA-Z0-9_][a-zA-Z0-9_+.-]* and have at most 255 characters"
    )]
    Id(String),
    /// The bundle has no valid `config.json`.
    #[error("{}: {source}", path.display())]
    Config {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        #[source]
        source: shoal_go_json::ReadError,
    },
    /// The spec is invalid or unsupported.
    #[error(transparent)]
    Spec(#[from] InvalidSpec),
    /// The container is in the wrong state.
    #[error("{0}")]
    State(String),
    /// The options of a command conflict.
    #[error("{0}")]
    Options(&'static str),
    /// The container's process reported a setup failure, or a hook in the container failed.
    #[error("unable to start container process: {0}")]
    Process(String),
    /// A cgroup could not be created, read, changed or removed.
    #[error("{0}")]
    Cgroup(String),
    /// A hook failed.
    #[error(transparent)]
    Hook(#[from] super::hooks::HookError),
    /// A system call or file operation failed.
    #[error("failed to {0}: {reason}", reason = crate::errors::describe(.1))]
    Step(String, #[source] io::Error),
}

impl From<CgroupError> for BundleError {
    fn from(error: CgroupError) -> Self {
        Self::Cgroup(chain(&error))
    }
}

/// Adds the failed action to an I/O error.
pub(super) trait Context<T> {
    fn context(self, what: impl Display) -> Result<T, BundleError>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T, BundleError> {
        self.map_err(|error| BundleError::Step(what.to_string(), error.into()))
    }
}

//! Errors that occur when a container's settings (its blueprint) are translated into a create request.

use std::path::PathBuf;

use shoal_types::{ContainerId, spec::LogDriverError};

use crate::container::cdi::CdiError;

/// An invalid or unsupported setting in a blueprint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("no command specified: the image has neither an entrypoint nor a cmd")]
    NoCommand,
    #[error("unknown capability {name:?}: see capabilities(7) for the names")]
    Capability { name: String },
    /// The message is the same as Docker's.
    #[error("invalid signal: {name}")]
    StopSignal { name: String },
    #[error("unknown ulimit {name:?}: see getrlimit(2) for the names")]
    Ulimit { name: String },
    #[error("invalid mount {target}: the target must be an absolute path other than /")]
    Mount { target: PathBuf },
    #[error(transparent)]
    Log(#[from] LogDriverError),
    #[error("custom seccomp profile: {0}")]
    Seccomp(String),
    /// The message is the same as Docker's.
    #[error("error gathering device information while adding custom device \"{path}\": {reason}")]
    Device { path: String, reason: String },
    #[error("failed to join the network namespace: No such container: {name}")]
    NetworkOwnerMissing { name: String },
    /// Clients look for the text "non-shareable IPC" in this message.
    #[error(
        "failed to join the IPC namespace of container {id}: non-shareable IPC: create that container with --ipc shareable"
    )]
    IpcNotShareable { id: ContainerId },
    #[error("{setting} is incompatible with user namespaces: run the container with --userns=host")]
    NeedsHostUsers { setting: &'static str },
    #[error("{setting} is not available without root on the host: {reason}")]
    NeedsRoot { setting: String, reason: String },
    #[error(transparent)]
    Cdi(#[from] CdiError),
}

//! Errors, by operation.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::plan::InvalidSpec;
use crate::protocol::Failure;

/// Why no supervisor could be reached.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A path of the configuration cannot be used.
    #[error("{path} cannot be used: {reason}")]
    Path {
        /// The offending path.
        path: PathBuf,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The supervisor's executable could not be run.
    #[error("failed to run the supervisor {exe}")]
    Run {
        /// The configured executable.
        exe: PathBuf,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// The supervisor ran but failed to start.
    #[error("failed to start the supervisor: {0}")]
    Refused(String),
    /// The socket exists but does not accept connections.
    #[error("failed to connect to {path}")]
    Connect {
        /// The supervisor's socket.
        path: PathBuf,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// Running supervisors could not be listed, or an unreachable one could not be stopped.
    #[error("failed to find or stop supervisors whose sockets were deleted")]
    Find(#[source] io::Error),
    /// The supervisor exited before it replied.
    #[error("the supervisor exited before it replied")]
    Ended,
    /// The running supervisor has another version and could not be upgraded.
    #[error(
        "the supervisor uses protocol version {theirs} instead of {}: {reason}",
        crate::protocol::PROTOCOL
    )]
    Outdated {
        /// Its version.
        theirs: u32,
        /// Why it could not be upgraded.
        reason: String,
    },
    /// Supervisors kept exiting until the timeout.
    #[error("timed out after {0:?} waiting for a supervisor")]
    GaveUp(Duration),
    /// The operation needs a supervisor process, which a fake runtime does not have.
    #[error("this node only simulates its containers, so it has no supervisor")]
    Fake,
    /// The process behind the socket does not speak the supervisor's protocol.
    #[error("unexpected reply from the supervisor")]
    Protocol,
}

impl OpenError {
    /// Whether a retry may succeed, because the supervisor exited or does not listen yet.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Ended => true,
            Self::Connect { source, .. } => matches!(
                source.kind(),
                io::ErrorKind::NotFound
                    | io::ErrorKind::ConnectionRefused
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe
            ),
            _ => false,
        }
    }
}

/// Why an operation on a container failed.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    /// There is no such container.
    #[error("no such container: {0}")]
    NotFound(String),
    /// The container is in another state.
    #[error("{0}")]
    State(String),
    /// A step of the work failed.
    #[error("{0}")]
    Step(String),
    /// No supervisor could be reached.
    #[error("failed to reach the supervisor")]
    Supervisor(#[from] OpenError),
}

/// Why a container could not be created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The request is invalid. Nothing was created.
    #[error("invalid container configuration")]
    Invalid(#[from] InvalidSpec),
    /// Creation failed permanently, for example because the image lacks the user. Everything created was removed.
    #[error("failed to create the container: {0}")]
    Impossible(String),
    /// Creation failed, but a retry may succeed. Everything created was removed.
    #[error("failed to create the container: {0}")]
    Failed(String),
    /// A container with this ID has already exited and must be deleted first.
    #[error("failed to create the container: {0}")]
    State(String),
    /// No supervisor could be reached.
    #[error("failed to reach the supervisor")]
    Supervisor(#[from] OpenError),
}

/// Why a container could not be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The program could not be executed; the container has ended with `exit_code`.
    #[error("{message}")]
    Exec {
        /// Docker's message, such as `exec: "foo": executable file not found in $PATH`.
        message: String,
        /// 127 if not found, 126 if not executable, 128 if an earlier step failed.
        exit_code: i32,
    },
    /// Anything else.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

/// Why a command could not be run in a container.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The request is invalid. Nothing was started.
    #[error("invalid command: {0}")]
    Invalid(&'static str),
    /// The program could not be executed.
    #[error("{message}")]
    Start {
        /// Docker's message, such as `exec: "foo": executable file not found in $PATH`.
        message: String,
        /// 127 if not found, 126 if not executable, 128 if an earlier step failed.
        exit_code: i32,
    },
    /// The process was killed because the supervisor was replaced. The container is not affected.
    #[error("the process was killed because the supervisor was replaced; run it again")]
    Interrupted,
    /// Anything else.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

/// Why a container could not be deleted.
#[derive(Debug, thiserror::Error)]
pub enum DeleteError {
    /// The supervisor could not remove it.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// Its data could not be removed.
    #[error("failed to remove {path}")]
    Remove {
        /// The directory.
        path: PathBuf,
        /// The OS error.
        #[source]
        source: io::Error,
    },
}

/// Why a file system could not be mounted or unmounted on the node.
#[derive(Debug, thiserror::Error)]
pub enum HostMountError {
    /// The OS error.
    #[error(transparent)]
    Kernel(io::Error),
    /// No supervisor could be reached.
    #[error("failed to reach the supervisor")]
    Supervisor(#[from] OpenError),
}

/// Why reading a log failed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The ID is not a valid container ID.
    #[error(transparent)]
    Id(#[from] InvalidSpec),
    /// Reading failed.
    #[error("failed to read the log {path}")]
    Read {
        /// The log file.
        path: PathBuf,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// Waiting for the container to exit failed.
    #[error("failed to wait for the container")]
    Wait(#[source] OperationError),
}

impl OperationError {
    pub(super) fn from_failure(id: &str, failure: Failure) -> Self {
        match failure {
            Failure::NotFound => Self::NotFound(id.to_owned()),
            Failure::State(text) => Self::State(text),
            Failure::Step(text) | Failure::Start { message: text, .. } => Self::Step(text),
            Failure::Interrupted => Self::Step("the supervisor is being replaced".to_owned()),
        }
    }
}

impl From<HostMountError> for OperationError {
    fn from(error: HostMountError) -> Self {
        match error {
            HostMountError::Kernel(error) => Self::Step(error.to_string()),
            HostMountError::Supervisor(error) => error.into(),
        }
    }
}

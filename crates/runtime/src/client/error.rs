//! Errors, by operation.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::plan::InvalidSpec;
use crate::protocol::{Failure, ProtocolError};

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
    /// A directory could not be made or cleaned.
    #[error("failed to prepare {path}")]
    Prepare {
        /// The directory.
        path: PathBuf,
        /// What the kernel said.
        #[source]
        source: io::Error,
    },
    /// The supervisor's executable could not be run.
    #[error("failed to run the supervisor {exe}")]
    Run {
        /// The configured executable.
        exe: PathBuf,
        /// What the kernel said.
        #[source]
        source: io::Error,
    },
    /// The supervisor ran and refused to serve.
    #[error("failed to start the supervisor: {0}")]
    Refused(String),
    /// The socket is there and does not answer.
    #[error("failed to connect to {path}")]
    Connect {
        /// The supervisor's socket.
        path: PathBuf,
        /// What the kernel said.
        #[source]
        source: io::Error,
    },
    /// Supervisors that live on this machine could not be looked for, or one that nobody can reach not be ended.
    #[error("failed to find or stop supervisors whose sockets were deleted")]
    Find(#[source] io::Error),
    /// The supervisor ended before it answered.
    #[error("the supervisor exited before it replied")]
    Ended,
    /// The living supervisor is of another version, and could not be upgraded.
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
    /// Supervisors came and went for too long.
    #[error("timed out after {0:?} waiting for a supervisor")]
    GaveUp(Duration),
    /// The operation needs a supervisor process, which a fake runtime does not have.
    #[error("the containers of this node exist in memory only")]
    Fake,
    /// What answers at the socket is no supervisor of ours.
    #[error("unexpected reply from the supervisor")]
    Protocol(#[source] Option<Box<dyn std::error::Error + Send + Sync>>),
}

impl OpenError {
    /// Whether the next supervisor may do better: this one ended, or does not listen yet.
    pub(super) fn is_passing(&self) -> bool {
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

impl From<ProtocolError> for OpenError {
    fn from(error: ProtocolError) -> Self {
        Self::Protocol(Some(Box::new(error)))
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
    /// The request asks for what cannot be done; nothing was made.
    #[error("invalid container")]
    Invalid(#[from] InvalidSpec),
    /// Making it failed for what it is to be, such as a user that its image lacks; everything made was removed.
    #[error("failed to create the container: {0}")]
    Impossible(String),
    /// Making it failed, and may work another time; everything made was removed.
    #[error("failed to create the container: {0}")]
    Failed(String),
    /// A container of this id has already ended; delete it first.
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
        /// Docker's words, such as `exec: "foo": executable file not found in $PATH`.
        message: String,
        /// 127: not found; 126: not executable; 128: something before it.
        exit_code: i32,
    },
    /// Anything else.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

/// Why there is no outcome of a process in a container.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The request makes no sense; nothing was started.
    #[error("invalid command: {0}")]
    Invalid(&'static str),
    /// The program could not be executed.
    #[error("{message}")]
    Start {
        /// Docker's words, such as `exec: "foo": executable file not found in $PATH`.
        message: String,
        /// 127: not found; 126: not executable; 128: something before it.
        exit_code: i32,
    },
    /// The supervisor was replaced meanwhile, and the process killed. It says nothing of the container.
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
        /// What the kernel said.
        #[source]
        source: io::Error,
    },
}

/// Why a file system was not mounted on the node, or not unmounted.
#[derive(Debug, thiserror::Error)]
pub enum HostMountError {
    /// What the kernel said.
    #[error(transparent)]
    Kernel(io::Error),
    /// No supervisor could be reached.
    #[error("failed to reach the supervisor")]
    Supervisor(#[from] OpenError),
}

/// Why a signal was not sent.
pub type SignalError = OperationError;
/// Why a container's end could not be waited for.
pub type WaitError = OperationError;

/// Why a log could not be read on.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The id is no container id.
    #[error(transparent)]
    Id(#[from] InvalidSpec),
    /// Reading failed.
    #[error("failed to read the log {path}")]
    Read {
        /// The log file.
        path: PathBuf,
        /// What the kernel said.
        #[source]
        source: io::Error,
    },
    /// Whether the container has ended could not be learnt.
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

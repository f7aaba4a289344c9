//! The state of a container, as the runtime reports it.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// One of a container's output streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    pub(crate) const BOTH: [Self; 2] = [Self::Stdout, Self::Stderr];

    /// The stream's name in logs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// A container whose program was started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// The container's first process, in the daemon's pid namespace.
    pub pid: u32,
    /// When it was started.
    pub started_at: Timestamp,
}

/// How a container ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExitStatus {
    /// The program's exit code: 128 + n if signal n killed it, or 255 if the status is unknown.
    pub code: i32,
    /// The kernel killed a process of the container for lack of memory.
    pub oom_killed: bool,
    /// The memory that ran out was the node's, and not the container's own limit.
    #[serde(default)]
    pub node_ran_out: bool,
    /// When its program was started; `None` if it never started or the time was not recorded.
    #[serde(default)]
    pub started_at: Option<Timestamp>,
    /// The CPU time that the container has used, in nanoseconds; 0 if it is unknown.
    #[serde(default)]
    pub cpu_nanos: u64,
    /// When the supervisor detected the exit.
    pub at: Timestamp,
    /// Why the container never ran, or why `code` is not the program's own.
    pub reason: Option<String>,
}

/// A container's lifecycle phase.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Created and waiting to be started.
    Created {
        /// Its first process.
        pid: u32,
    },
    /// Started and not yet ended.
    Running(Started),
    /// Exited. The container exists until it is deleted.
    Exited(ExitStatus),
}

/// One container, as the supervisor knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerState {
    /// The id it was created with.
    pub id: String,
    /// Its lifecycle phase.
    pub phase: Phase,
    /// Its processes are frozen until [`crate::Runtime::unpause`].
    #[serde(default)]
    pub paused: bool,
}

/// How a process ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOutcome {
    /// Its exit code, or 128 plus the number of the signal that killed it.
    #[serde(rename = "code")]
    pub status: i32,
    /// Its output.
    pub output: Vec<u8>,
    /// Its output exceeded the limit.
    pub truncated: bool,
    /// It timed out and was killed.
    pub timed_out: bool,
}

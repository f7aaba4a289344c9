//! Why a task or a node is in its state, why a deployment took place, and why a volume was kept.
//!
//! These causes are stored and sent as text, in layouts that are frozen.
//! Only this module interprets that text, so the texts here must not change.

use crate::{
    TaskState, TaskStatus,
    object::{HistoryEntry, NodeStatus},
};

/// Why a task has ended or is waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskCause {
    /// The kernel killed the container for lack of memory.
    OutOfMemory,
    /// The program exited with an error, or was stopped as unhealthy.
    Exited,
    /// A Compose task without `restart` succeeded, but ran too long to be a one-shot command.
    LateExit,
    /// A Compose task without `restart` has completed, but may have been a worker.
    SlowExit,
    /// The task waits while its data is copied. Clients do not time out meanwhile.
    DataMoving,
    /// The program handles its stop signal, but was killed before it had finished.
    KilledWhileStopping,
    /// The program was killed, because it does not react to its stop signal. That is common for a
    /// container's first process, and a longer grace period would not help.
    IgnoredStopSignal,
    /// The task runs without some shipped files, because its service had changed them too.
    KeptFiles,
    /// A registry has not delivered the image, which says nothing about the image itself.
    PullFailed,
    /// The image has no variant for the node's platform.
    WrongPlatform,
    /// The task waits, because nodes lack the [capacity](crate::capacity) for it.
    NoRoom,
}

impl TaskCause {
    /// Derives the cause from a task's error or message.
    pub fn from_text(text: &str) -> Option<Self> {
        match text {
            TaskStatus::LATE_EXIT => Some(Self::LateExit),
            TaskStatus::SLOW_EXIT => Some(Self::SlowExit),
            TaskStatus::KILLED_WHILE_STOPPING => Some(Self::KilledWhileStopping),
            TaskStatus::IGNORED_STOP_SIGNAL => Some(Self::IgnoredStopSignal),
            TaskStatus::KEPT_FILES => Some(Self::KeptFiles),
            _ if text.ends_with(TaskStatus::OUT_OF_MEMORY) => Some(Self::OutOfMemory),
            _ if text.starts_with(TaskStatus::EXITED) => Some(Self::Exited),
            _ if text.contains(TaskStatus::MOVING_TO) => Some(Self::DataMoving),
            _ if text.ends_with(TaskStatus::RESTORING) => Some(Self::DataMoving),
            _ if text.ends_with(TaskStatus::CONVERTING) => Some(Self::DataMoving),
            _ if text.contains(TaskStatus::NO_ROOM) => Some(Self::NoRoom),
            _ if !text.contains(TaskStatus::NO_IMAGE) => None,
            _ if text.contains(TaskStatus::NO_PLATFORM) => Some(Self::WrongPlatform),
            _ => Some(Self::PullFailed),
        }
    }

    /// Returns whether the task was killed at the end of its grace period.
    pub fn is_kill(self) -> bool {
        matches!(self, Self::KilledWhileStopping | Self::IgnoredStopSignal)
    }
}

impl TaskStatus {
    /// The message for [`TaskCause::KilledWhileStopping`].
    pub const KILLED_WHILE_STOPPING: &str = "killed after its grace period";
    /// The message for [`TaskCause::IgnoredStopSignal`].
    pub const IGNORED_STOP_SIGNAL: &str = "killed: it ignores its stop signal";
    /// The message for [`TaskCause::KeptFiles`].
    pub const KEPT_FILES: &str = "started with its own version of conflicting files";
    /// The end of the error for [`TaskCause::OutOfMemory`].
    pub const OUT_OF_MEMORY: &str = ": out of memory";
    /// The message for [`TaskCause::OutOfMemory`] if the task had not reached a limit of its own.
    pub const NODE_OUT_OF_MEMORY: &str = "its node ran out of memory";
    /// The start of the error for [`TaskCause::Exited`].
    pub const EXITED: &str = "task: ";
    /// The error for [`TaskCause::LateExit`].
    pub const LATE_EXIT: &str = "the program exited with status 0 after a minute or more";
    /// The message for [`TaskCause::SlowExit`].
    pub const SLOW_EXIT: &str = "finished after 15 seconds or more";
    /// Part of the error for [`TaskCause::DataMoving`]. The name of the target node follows.
    pub const MOVING_TO: &str = " is moving to ";
    /// The end of the error for [`TaskCause::DataMoving`] during a restore.
    pub const RESTORING: &str = " is being restored";
    /// The end of the error for [`TaskCause::DataMoving`] during a conversion.
    pub const CONVERTING: &str = " is being converted to btrfs";
    /// Part of the error for [`TaskCause::NoRoom`].
    pub const NO_ROOM: &str = "no room for more tasks";

    /// Part of the error for [`TaskCause::PullFailed`], in Docker's words. The image follows.
    pub const NO_IMAGE: &str = "No such image: ";
    /// Part of the error for [`TaskCause::WrongPlatform`], in Docker's words.
    pub const NO_PLATFORM: &str = "no matching manifest";

    /// Returns the cause of this status, if it is one that Shoal acts on.
    pub fn cause(&self) -> Option<TaskCause> {
        match TaskCause::from_text(&self.err) {
            // The program of a rejected task has never run, whatever the node's error says.
            Some(TaskCause::OutOfMemory | TaskCause::Exited) if self.state != TaskState::Failed => {
                None
            }
            None => TaskCause::from_text(&self.message),
            cause => cause,
        }
    }

    pub fn is_node_out_of_memory(&self) -> bool {
        self.is_out_of_memory() && self.message == Self::NODE_OUT_OF_MEMORY
    }

    pub fn is_out_of_memory(&self) -> bool {
        self.cause() == Some(TaskCause::OutOfMemory)
    }
}

/// Why a running task is no longer ready for requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unready {
    /// A route's probe fails, but the program reacts. The fault may be in a service that it needs.
    Failing,
    /// None of its routed ports reacts.
    Hung,
    Paused,
}

impl Unready {
    /// Returns the start of the task's error.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Failing => "the task is no longer ready: ",
            Self::Hung => "the task has stopped answering: ",
            Self::Paused => "the task is paused: ",
        }
    }
}

impl TaskStatus {
    /// Returns why the task is not ready, if it is running.
    pub fn unready(&self) -> Option<Unready> {
        [Unready::Failing, Unready::Hung, Unready::Paused]
            .into_iter()
            .find(|kind| self.state == TaskState::Running && self.err.starts_with(kind.prefix()))
    }
}

/// Why a node is disconnected, down or sick.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeCause {
    /// The session ended without notice.
    Reconnecting,
    /// The daemon announced a restart. Its containers keep running.
    Restarting,
    /// The announced restart took too long.
    RestartTimedOut,
    /// The machine announced a shutdown, which may be a reboot.
    ShutDown,
    Left,
    HeartbeatFailure,
    /// The node is ready, but has stopped acknowledging its assignments.
    Lagging,
}

impl NodeCause {
    const ALL: [Self; 7] = [
        Self::Reconnecting,
        Self::Restarting,
        Self::RestartTimedOut,
        Self::ShutDown,
        Self::Left,
        Self::HeartbeatFailure,
        Self::Lagging,
    ];

    /// Returns the status message, which users and the next leader read.
    pub fn message(self) -> &'static str {
        match self {
            Self::Reconnecting => "node is currently trying to find new manager",
            Self::Restarting => "the daemon is restarting",
            Self::RestartTimedOut => "the daemon was stopped and did not come back",
            Self::ShutDown => "the machine was shut down",
            Self::Left => "the node has left the swarm",
            Self::HeartbeatFailure => "heartbeat failure",
            Self::Lagging => "the node does not apply its assignments",
        }
    }
}

impl NodeStatus {
    /// Derives the cause from the message.
    pub fn cause(&self) -> Option<NodeCause> {
        NodeCause::ALL
            .into_iter()
            .find(|cause| cause.message() == self.message)
    }
}

/// What an entry of a project's history has deployed, if it is not the project's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryCause {
    /// A change of stored variables.
    Variables,
    /// The return to a restore point.
    Restore,
}

impl HistoryCause {
    /// Returns the text for [`HistoryEntry::cause`]. `details` is only displayed.
    pub fn describe(self, details: &str) -> String {
        match self {
            Self::Variables => format!("env {details}"),
            Self::Restore => format!("restore {details}"),
        }
    }
}

impl HistoryEntry {
    pub fn has_cause(&self, cause: HistoryCause) -> bool {
        self.cause.starts_with(&cause.describe(""))
    }
}

/// Why the removal of a stack keeps a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptCause {
    External,
    Shared,
    /// It has the stack's prefix or is declared by it, but lacks its label.
    Foreign,
    /// The stack is a fork from before a restore of the managers.
    Successor,
}

impl KeptCause {
    pub fn message(self) -> &'static str {
        match self {
            Self::External => "it is external",
            Self::Shared => "a service outside the stack mounts it",
            Self::Foreign => "the stack did not create it",
            Self::Successor => "a later stack of this name may have created it",
        }
    }

    /// Derives the cause from a node's report.
    pub fn from_text(text: &str) -> Option<Self> {
        [Self::External, Self::Shared, Self::Foreign, Self::Successor]
            .into_iter()
            .find(|cause| cause.message() == text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_platform_is_not_a_failed_pull() {
        for (text, expected) in [
            (
                "No such image: a:1: connection refused",
                TaskCause::PullFailed,
            ),
            (
                "No such image: a:1: no matching manifest for linux/arm64",
                TaskCause::WrongPlatform,
            ),
            (
                "task: non-zero exit (1): No such image: a:1",
                TaskCause::Exited,
            ),
        ] {
            assert_eq!(TaskCause::from_text(text), Some(expected), "{text}");
        }
    }
    use crate::{Timestamp, object::NodeState};

    #[test]
    fn task_causes_are_derived_from_released_texts() {
        use TaskCause::{DataMoving, Exited, OutOfMemory};
        use TaskState::{Failed, Pending, Rejected};

        for (state, err, cause) in [
            (
                Failed,
                "task: non-zero exit (137): out of memory",
                Some(OutOfMemory),
            ),
            (Failed, "task: non-zero exit (1)", Some(Exited)),
            (Failed, "the container was stopped", None),
            (Rejected, "unpack a layer: out of memory", None),
            (Pending, "its volume db is moving to n2", Some(DataMoving)),
        ] {
            let status = TaskStatus {
                state,
                err: err.to_owned(),
                ..TaskStatus::default()
            };
            assert_eq!(status.cause(), cause, "{err}");
        }
    }

    #[test]
    fn node_causes_are_derived_from_released_texts() {
        for (message, cause) in [
            ("the daemon is restarting", Some(NodeCause::Restarting)),
            ("the machine was shut down", Some(NodeCause::ShutDown)),
            ("the node has left the swarm", Some(NodeCause::Left)),
            ("", None),
        ] {
            let status = NodeStatus {
                state: NodeState::Down,
                message: message.to_owned(),
                addr: String::new(),
                since: Timestamp(0),
            };
            assert_eq!(status.cause(), cause, "{message}");
        }
    }
}

//! The task lifecycle (SwarmKit `design/task_model.md`, `api/types.proto`).

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use strum::{Display, IntoStaticStr};

use crate::{ContainerId, Timestamp, spec::PortConfig};

/// The observed state of a task. It only moves forward, in this order.
///
/// | set by | states |
/// |---|---|
/// | orchestrator | New |
/// | allocator | Pending |
/// | scheduler | Assigned |
/// | agent | Accepted … Rejected |
/// | leader, when the node is gone | Orphaned |
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    IntoStaticStr,
    Display,
)]
#[strum(serialize_all = "kebab-case")]
pub enum TaskState {
    /// Created; network and ports not yet allocated.
    #[default]
    New,
    /// Allocated; waits for a node.
    Pending,
    /// Has a node; its agent has not seen it yet.
    Assigned,
    /// The agent has received the task.
    Accepted,
    /// The image, network endpoint and volumes are being prepared.
    Preparing,
    /// Prepared; starts once the desired state is Running.
    Ready,
    /// Its process is being started, or is not healthy yet.
    Starting,
    /// Its process runs (and is healthy, when it has a health check).
    Running,
    /// Ended by itself with exit code 0.
    Complete,
    /// Stopped because it was asked to.
    Shutdown,
    /// Ended with an error at or after Starting.
    Failed,
    /// Could not be started at all.
    Rejected,
    /// Only a desired state: stop the task and delete its record.
    Remove,
    /// Its node has been down or removed for so long that its state is unknown.
    Orphaned,
}

impl TaskState {
    /// Returns whether the task has ended for good.
    pub fn is_terminal(self) -> bool {
        self > Self::Running
    }

    /// Returns Docker's name for the state, as in the API and `service ps`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The desired state of a task. Only managers set it, and it only moves forward.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Desired {
    /// Prepare, then wait.
    #[default]
    Ready,
    /// Run.
    Running,
    /// Run to completion (jobs).
    Complete,
    /// Stop; keep the record as history.
    Shutdown,
    /// Stop, and delete the record.
    Remove,
}

impl Desired {
    /// Returns whether the task should be prepared or running.
    pub fn wants_run(self) -> bool {
        self <= Self::Complete
    }

    /// Returns the [`TaskState`] of the same name, which is how Docker shows a desired state.
    pub fn as_state(self) -> TaskState {
        match self {
            Self::Ready => TaskState::Ready,
            Self::Running => TaskState::Running,
            Self::Complete => TaskState::Complete,
            Self::Shutdown => TaskState::Shutdown,
            Self::Remove => TaskState::Remove,
        }
    }
}

/// The last reported status of a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub state: TaskState,
    /// When `state` was entered, by the clock of the node that set it.
    pub at: Timestamp,
    /// A short description of the current activity, such as "preparing" or "started".
    pub message: Cow<'static, str>,
    /// Why the task has not reached its desired state; empty if there is no error.
    pub err: String,
    /// Present once the agent has created a container for the task.
    pub container: Option<ContainerStatus>,
    /// Host-mode ports, including the numbers that the node chose for unspecified ones.
    pub ports: Vec<PortConfig>,
}

impl TaskStatus {
    /// Returns whether the task could not be started, or ended with an error.
    pub fn has_failed(&self) -> bool {
        matches!(self.state, TaskState::Failed | TaskState::Rejected)
    }
}

/// The container behind a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerStatus {
    pub id: ContainerId,
    /// Process id of its init in the node's own pid namespace; 0 when it does not run.
    pub pid: u32,
    /// 128 + signal for a process that was killed. Meaningful only once it has ended.
    pub exit_code: i32,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_of_states_is_the_order_of_the_lifecycle() {
        use TaskState::*;
        let order = [
            New, Pending, Assigned, Accepted, Preparing, Ready, Starting, Running, Complete,
            Shutdown, Failed, Rejected, Remove, Orphaned,
        ];
        assert!(order.windows(2).all(|pair| pair[0] < pair[1]));
        assert!(order.iter().all(|s| s.is_terminal() == (*s > Running)));
    }
}

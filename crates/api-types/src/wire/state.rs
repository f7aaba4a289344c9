//! The states that the API carries as strings.
//!
//! A newer daemon may report a state that this release does not know. Each enum keeps such a value,
//! so that a client can show it and send it back unchanged.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::schema::{Described, Schema};

/// Declares enums with one line per variant and its JSON string.
macro_rules! states {
    ($(
        $(#[$meta:meta])*
        $name:ident { $( $variant:ident = $json:literal, )+ }
    )+) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone, Default, PartialEq, Eq)]
        pub enum $name {
            /// The field is absent or empty.
            #[default]
            Unset,
            $( $variant, )+
            /// A value that this release does not know.
            Other(String),
        }

        impl $name {
            pub fn as_str(&self) -> &str {
                match self {
                    Self::Unset => "",
                    $( Self::$variant => $json, )+
                    Self::Other(text) => text,
                }
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                match text {
                    "" => Self::Unset,
                    $( $json => Self::$variant, )+
                    _ => Self::Other(text.to_owned()),
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Ok(String::deserialize(deserializer)?.as_str().into())
            }
        }

        impl Described for $name {
            const SCHEMA: Schema = Schema::OpenEnum(&[$($json),+]);
        }
    )+};
}

states! {
    /// How a service's image compares with its tag. `built`, `pinned` and `unresolved` images cannot
    /// be compared.
    ImageState {
        Current = "current",
        Outdated = "outdated",
        Built = "built",
        Pinned = "pinned",
        Unresolved = "unresolved",
        Error = "error",
    }

    /// The result of a deployment. After `undone`, the services are as they were before it.
    DeploymentResult {
        Running = "running",
        Deployed = "deployed",
        Undone = "undone",
        Failed = "failed",
        Interrupted = "interrupted",
        RehearsalPassed = "rehearsal_passed",
        RehearsalFailed = "rehearsal_failed",
        RehearsalInconclusive = "rehearsal_inconclusive",
    }

    /// The state of a project's automatic updates. `waiting` means that an update has hazards.
    /// With `checking` and `blocked`, a commit has not passed its checks yet, or has failed them.
    FollowPhase {
        Off = "off",
        Current = "current",
        Deploying = "deploying",
        Retrying = "retrying",
        Unreachable = "unreachable",
        Waiting = "waiting",
        Failed = "failed",
        Paused = "paused",
        Checking = "checking",
        Blocked = "blocked",
    }

    /// How an automatic update, or its plan, has ended.
    UpdateOutcome {
        Deployed = "deployed",
        Unchanged = "unchanged",
        Planned = "planned",
        Hazard = "hazard",
        RehearsalFailed = "rehearsal_failed",
        Inconclusive = "inconclusive",
        Failed = "failed",
    }

    /// The observed or desired state of a task. Only the overview reports `lost`.
    TaskState {
        New = "new",
        Allocated = "allocated",
        Pending = "pending",
        Assigned = "assigned",
        Accepted = "accepted",
        Preparing = "preparing",
        Ready = "ready",
        Starting = "starting",
        Running = "running",
        Complete = "complete",
        Shutdown = "shutdown",
        Failed = "failed",
        Rejected = "rejected",
        Remove = "remove",
        Orphaned = "orphaned",
        Lost = "lost",
    }

    /// The state of a service's update or rollback.
    UpdateState {
        Updating = "updating",
        Paused = "paused",
        Completed = "completed",
        RollbackStarted = "rollback_started",
        RollbackPaused = "rollback_paused",
        RollbackCompleted = "rollback_completed",
    }

    /// The state of one run of a scheduled job.
    RunState {
        Running = "running",
        Succeeded = "succeeded",
        Failed = "failed",
        TimedOut = "timed out",
        Replaced = "replaced",
        NoTasks = "no tasks",
    }

    /// The state of a node, as the leader sees it.
    NodeState {
        Unknown = "unknown",
        Down = "down",
        Ready = "ready",
        Disconnected = "disconnected",
    }

    /// The desired role of a node.
    NodeRole {
        Worker = "worker",
        Manager = "manager",
    }

    /// Whether a node takes new tasks and keeps its current ones.
    Availability {
        Active = "active",
        Pause = "pause",
        Drain = "drain",
    }

    /// Whether the leader can reach a manager.
    Reachability {
        Unknown = "unknown",
        Unreachable = "unreachable",
        Reachable = "reachable",
    }

    /// A daemon's own view of its membership in a swarm.
    LocalNodeState {
        Inactive = "inactive",
        Pending = "pending",
        Active = "active",
        Error = "error",
        Locked = "locked",
    }

    /// The position of a container in its lifecycle.
    ContainerPhase {
        Created = "created",
        Running = "running",
        Paused = "paused",
        Restarting = "restarting",
        Removing = "removing",
        Exited = "exited",
        Dead = "dead",
    }

    /// The result of a container's health check.
    HealthState {
        None = "none",
        Starting = "starting",
        Healthy = "healthy",
        Unhealthy = "unhealthy",
    }

    /// The state of a volume in the swarm.
    VolumeState {
        Ready = "ready",
        Moving = "moving",
        Split = "split",
        Unavailable = "unavailable",
        Missing = "missing",
        Released = "released",
        Unclaimed = "unclaimed",
        Restoring = "restoring",
        Converting = "converting",
        Promoting = "promoting",
    }

    /// The current step of a volume move.
    MovePhase {
        Queued = "queued",
        Copying = "copying",
        Stopping = "stopping",
        Syncing = "syncing",
    }

    /// How urgent a problem is.
    Severity {
        Critical = "critical",
        Warning = "warning",
    }
}

impl TaskState {
    /// Returns whether the task is known to have ended for good.
    pub fn is_terminal(&self) -> bool {
        matches!(
            self,
            Self::Complete
                | Self::Shutdown
                | Self::Failed
                | Self::Rejected
                | Self::Remove
                | Self::Orphaned
        )
    }
}

impl UpdateState {
    pub fn is_rollback(&self) -> bool {
        matches!(
            self,
            Self::RollbackStarted | Self::RollbackPaused | Self::RollbackCompleted
        )
    }
}

impl ContainerPhase {
    /// Returns whether `system df` counts the container as in use.
    pub fn is_active(&self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Restarting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{NodeSpec, json};

    #[test]
    fn known_unknown_and_absent_states_are_written_back_unchanged() {
        for (text, role) in [
            (r#"{"Labels":{},"Role":"worker"}"#, NodeRole::Worker),
            (
                r#"{"Labels":{},"Role":"Witness"}"#,
                NodeRole::Other("Witness".to_owned()),
            ),
            (r#"{"Labels":{}}"#, NodeRole::Unset),
        ] {
            let spec: NodeSpec = json::from_slice(text.as_bytes()).unwrap();
            assert_eq!(spec.role, role);
            assert_eq!(serde_json::to_string(&spec).unwrap(), text);
        }
    }

    #[test]
    fn a_state_is_padded_like_a_string() {
        assert_eq!(format!("{:<7}", TaskState::Ready), "ready  ");
    }
}

//! Ties the task of a one-off command to its client. The node does this alone, so the command stops
//! even while no manager answers.
//!
//! The command starts only when its client has attached, and stops when that connection ends.

use std::time::Duration;

use shoal_engine::Ended;
use shoal_types::{Desired, TaskCause, TaskState, TaskStatus};

use super::machine::{self, Action, Container};

/// How long a prepared container waits for its client.
pub(crate) const ATTACH_TIMEOUT: Duration = Duration::from_secs(20);
/// The exit status of a command that did not run to its own end, as in `docker run`.
const NOT_COMPLETED: i32 = 125;

/// The state of the client. It only advances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    #[default]
    Awaited,
    /// The client is opening the container's streams.
    Attaching,
    Attached,
    Gone,
}

/// Like [`machine::decide`], for a one-off command.
pub(crate) fn decide(
    desired: Desired,
    state: TaskState,
    container: Container,
    client: Client,
) -> Action {
    // The client of a previous agent has lost its connection.
    let is_orphan = container == Container::Running && client != Client::Attached;
    let is_gone = client == Client::Gone || is_orphan;
    let desired = if is_gone { Desired::Shutdown } else { desired };

    match machine::decide(desired, state, container, None) {
        Action::Start if client != Client::Attached => Action::Wait,
        action => action,
    }
}

/// Returns the result for the client. A program that exits with 0 on the cluster's stop signal has
/// not succeeded.
pub(crate) fn outcome(status: &TaskStatus) -> Ended {
    let code = status
        .container
        .as_ref()
        .map_or(0, |container| container.exit_code);
    let (code, error) = match status.state {
        TaskState::Complete => (0, ""),
        TaskState::Failed if code == 0 => (NOT_COMPLETED, status.err.as_str()),
        TaskState::Failed if status.is_out_of_memory() => (code, "the command ran out of memory"),
        TaskState::Failed if status.cause() == Some(TaskCause::Exited) => (code, ""),
        TaskState::Failed => (code, status.err.as_str()),
        _ => (
            NOT_COMPLETED,
            "the cluster stopped the command before it ended, for example because its service was \
             removed, its node was drained or its volume moved",
        ),
    };
    Ended {
        code,
        error: error.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::{ContainerId, ContainerStatus};

    use super::*;

    #[test]
    fn a_command_runs_only_while_its_client_is_attached() {
        for (container, client, expected) in [
            (Container::Created, Client::Awaited, Action::Wait),
            (Container::Created, Client::Attaching, Action::Wait),
            (Container::Created, Client::Attached, Action::Start),
            (Container::Created, Client::Gone, Action::Delete),
            (Container::Running, Client::Awaited, Action::Stop),
            (Container::Running, Client::Gone, Action::Stop),
        ] {
            assert_eq!(
                decide(Desired::Complete, TaskState::Starting, container, client),
                expected
            );
        }
    }

    #[test]
    fn only_a_completed_command_has_the_status_zero() {
        for (state, exit_code, expected) in [
            (TaskState::Complete, 0, 0),
            (TaskState::Failed, 7, 7),
            (TaskState::Failed, 0, 125),
            (TaskState::Shutdown, 0, 125),
            (TaskState::Running, 0, 125),
        ] {
            let id = ContainerId::from_random([0; 32]);
            let container = Some(ContainerStatus {
                id,
                pid: 0,
                exit_code,
            });
            let status = TaskStatus {
                state,
                container,
                ..TaskStatus::default()
            };
            assert_eq!(outcome(&status).code, expected, "{state}");
        }
    }
}

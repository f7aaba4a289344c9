//! Decides the next step for a task, as a pure function of its desired state, its observed state and its container.
//!
//! ```text
//!  Assigned → Accepted → Preparing → Ready → Starting → Running → Complete | Failed
//!      └──────────┴──────────┴─────────┴─────────┴─────────┴────→ Shutdown   (when no longer wanted)
//! ```

use shoal_engine::{container::health::HealthStatus, runtime::Phase};
use shoal_types::{Desired, TaskState, TaskStatus};

/// The state of the task's container in the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Container {
    /// It was never created, or it was lost, for example in a reboot.
    Absent,
    /// It is set up, but its program has not been started.
    Created,
    Running,
    Exited {
        code: i32,
        oom_killed: bool,
        node_ran_out: bool,
    },
}

impl From<Option<&Phase>> for Container {
    fn from(phase: Option<&Phase>) -> Self {
        match phase {
            None => Self::Absent,
            Some(Phase::Created { .. }) => Self::Created,
            Some(Phase::Running(_)) => Self::Running,
            Some(Phase::Exited(exit)) => Self::Exited {
                code: exit.code,
                oom_killed: exit.oom_killed,
                node_ran_out: exit.node_ran_out,
            },
        }
    }
}

/// The next step. Each is idempotent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Advance the observed state.
    Enter(Transition),
    /// Pull the image, create the container and attach it, then enter Ready.
    Prepare,
    Start,
    /// Wait until the desired state changes.
    Wait,
    /// Wait until the container exits, or its health or the desired state changes.
    AwaitExit,
    /// Send the stop signal, and SIGKILL after the grace period.
    Stop,
    Delete,
}

/// A new observed state, with the fields of its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    pub state: TaskState,
    pub message: &'static str,
    pub err: String,
    /// The task failed its health check, so the output of the last probe belongs after `err`.
    pub unhealthy: bool,
}

impl Transition {
    pub(crate) fn new(state: TaskState, message: &'static str, err: String) -> Self {
        Self {
            state,
            message,
            err,
            unhealthy: false,
        }
    }
}

/// Decides the next step of a task that is assigned to this node. `health` is `None` if it has no health check.
pub fn decide(
    desired: Desired,
    state: TaskState,
    container: Container,
    health: Option<HealthStatus>,
) -> Action {
    if state.is_terminal() {
        return match (desired, container) {
            // The task was reported as ended, but its container still runs.
            (_, Container::Running) => Action::Stop,
            // A container that never ran holds namespaces, and has no logs to keep.
            (_, Container::Created) => Action::Delete,
            // The logs of an exited container are kept until the task is removed.
            (_, Container::Absent | Container::Exited { .. }) => Action::Wait,
        };
    }
    if desired.wants_run() {
        run(desired, state, container, health)
    } else {
        stop(container)
    }
}

/// Decides the next step after a user has asked to remove the container: the task ends first, so that its exit code is reported.
pub(crate) fn remove(desired: Desired, state: TaskState, container: Container) -> Action {
    match container {
        Container::Running => Action::Stop,
        _ if state.is_terminal() => Action::Delete,
        _ if !desired.wants_run() => stop(container),
        Container::Exited {
            code,
            oom_killed,
            node_ran_out,
        } => ended(code, oom_killed, node_ran_out, false),
        Container::Absent | Container::Created => {
            fail("starting", "the container was removed before it started")
        }
    }
}

fn run(
    desired: Desired,
    state: TaskState,
    container: Container,
    health: Option<HealthStatus>,
) -> Action {
    let unhealthy = health == Some(HealthStatus::Unhealthy);
    match state {
        TaskState::New | TaskState::Pending | TaskState::Assigned => {
            enter(TaskState::Accepted, "accepted")
        }
        TaskState::Accepted => enter(TaskState::Preparing, "preparing"),
        TaskState::Preparing => match container {
            Container::Absent | Container::Created => Action::Prepare,
            Container::Running | Container::Exited { .. } => enter(TaskState::Ready, "prepared"),
        },
        TaskState::Ready if container == Container::Absent => Action::Prepare,
        TaskState::Ready if desired == Desired::Ready => Action::Wait,
        TaskState::Ready => enter(TaskState::Starting, "starting"),
        TaskState::Starting if container == Container::Created => Action::Start,
        TaskState::Starting if container == Container::Running => match health {
            None | Some(HealthStatus::Healthy) => enter(TaskState::Running, "started"),
            Some(HealthStatus::Starting) => Action::AwaitExit,
            Some(HealthStatus::Unhealthy) => Action::Stop,
        },
        _ => match container {
            Container::Running if unhealthy => Action::Stop,
            Container::Running => Action::AwaitExit,
            Container::Exited {
                code,
                oom_killed,
                node_ran_out,
            } => ended(code, oom_killed, node_ran_out, unhealthy),
            Container::Absent | Container::Created => lost(),
        },
    }
}

fn stop(container: Container) -> Action {
    match container {
        Container::Running => Action::Stop,
        Container::Created => Action::Delete,
        Container::Absent | Container::Exited { .. } => enter(TaskState::Shutdown, "shutdown"),
    }
}

fn enter(state: TaskState, message: &'static str) -> Action {
    Action::Enter(Transition::new(state, message, String::new()))
}

fn fail(message: &'static str, err: &str) -> Action {
    Action::Enter(Transition::new(TaskState::Failed, message, err.to_owned()))
}

fn lost() -> Action {
    fail(
        "started",
        "the container is gone: the node was restarted, or another program removed the container",
    )
}

/// Reports an exit with Docker's messages, which tools match. An unhealthy task fails whatever its exit code.
fn ended(code: i32, oom_killed: bool, node_ran_out: bool, unhealthy: bool) -> Action {
    if code == 0 && !unhealthy {
        return enter(TaskState::Complete, "finished");
    }
    let why = match (unhealthy, oom_killed) {
        (true, _) => ": dockerexec: unhealthy container",
        (false, true) => TaskStatus::OUT_OF_MEMORY,
        (false, false) => "",
    };
    Action::Enter(Transition {
        state: TaskState::Failed,
        message: if node_ran_out {
            TaskStatus::NODE_OUT_OF_MEMORY
        } else {
            "started"
        },
        err: format!("{}non-zero exit ({code}){why}", TaskStatus::EXITED),
        unhealthy,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STATES: [TaskState; 10] = [
        TaskState::Assigned,
        TaskState::Accepted,
        TaskState::Preparing,
        TaskState::Ready,
        TaskState::Starting,
        TaskState::Running,
        TaskState::Complete,
        TaskState::Shutdown,
        TaskState::Failed,
        TaskState::Rejected,
    ];

    /// Applies an action to a model in which every effect succeeds.
    fn perform(action: &Action, state: &mut TaskState, container: &mut Container) {
        match action {
            Action::Enter(transition) => *state = transition.state,
            Action::Prepare => {
                *container = Container::Created;
                *state = (*state).max(TaskState::Ready);
            }
            Action::Start => *container = Container::Running,
            Action::Stop => {
                *container = Container::Exited {
                    code: 143,
                    oom_killed: false,
                    node_ran_out: false,
                }
            }
            Action::Delete => *container = Container::Absent,
            Action::Wait | Action::AwaitExit => {}
        }
    }

    fn settle(
        desired: Desired,
        mut state: TaskState,
        mut container: Container,
        health: Option<HealthStatus>,
    ) -> (TaskState, Container) {
        for _ in 0..20 {
            let action = decide(desired, state, container, health);
            if matches!(action, Action::Wait | Action::AwaitExit) {
                return (state, container);
            }
            let before = state;
            perform(&action, &mut state, &mut container);
            assert!(state >= before, "{action:?} moved {before} down to {state}");
        }
        panic!("{desired:?} from {state} with {container:?} never settles");
    }

    #[test]
    fn a_new_task_comes_to_run() {
        let start = (TaskState::Assigned, Container::Absent);
        assert_eq!(
            settle(Desired::Running, start.0, start.1, None),
            (TaskState::Running, Container::Running)
        );
    }

    #[test]
    fn a_task_that_should_only_be_ready_waits_with_its_sandbox() {
        assert_eq!(
            settle(Desired::Ready, TaskState::Assigned, Container::Absent, None),
            (TaskState::Ready, Container::Created)
        );
    }

    #[test]
    fn exits_are_told_in_dockers_words() {
        let action = decide(
            Desired::Running,
            TaskState::Running,
            Container::Exited {
                code: 137,
                oom_killed: true,
                node_ran_out: false,
            },
            None,
        );
        let Action::Enter(Transition { state, err, .. }) = action else {
            panic!("{action:?}")
        };
        assert_eq!(
            (state, err.as_str()),
            (
                TaskState::Failed,
                "task: non-zero exit (137): out of memory"
            )
        );
        assert_eq!(
            decide(
                Desired::Running,
                TaskState::Running,
                Container::Exited {
                    code: 0,
                    oom_killed: false,
                    node_ran_out: false,
                },
                None
            ),
            enter(TaskState::Complete, "finished")
        );
    }

    #[test]
    fn a_lost_container_is_a_failure_not_a_second_start() {
        for state in [TaskState::Starting, TaskState::Running] {
            let action = decide(Desired::Running, state, Container::Absent, None);
            assert!(
                matches!(
                    action,
                    Action::Enter(Transition {
                        state: TaskState::Failed,
                        ..
                    })
                ),
                "{action:?}"
            );
        }
    }

    fn containers() -> impl Strategy<Value = Container> {
        prop_oneof![
            Just(Container::Absent),
            Just(Container::Created),
            Just(Container::Running),
            (0..256, any::<bool>()).prop_map(|(code, oom_killed)| Container::Exited {
                code,
                oom_killed,
                node_ran_out: false
            }),
        ]
    }

    fn healths() -> impl Strategy<Value = Option<HealthStatus>> {
        prop::option::of(prop_oneof![
            Just(HealthStatus::Starting),
            Just(HealthStatus::Healthy),
            Just(HealthStatus::Unhealthy),
        ])
    }

    #[test]
    fn a_task_runs_when_it_is_healthy_and_fails_when_it_is_not() {
        let settled = |health| {
            settle(
                Desired::Running,
                TaskState::Assigned,
                Container::Absent,
                Some(health),
            )
        };
        let waiting = (TaskState::Starting, Container::Running);
        assert_eq!(settled(HealthStatus::Starting), waiting);
        let running = (TaskState::Running, Container::Running);
        assert_eq!(settled(HealthStatus::Healthy), running);
        assert_eq!(settled(HealthStatus::Unhealthy).0, TaskState::Failed);
        for code in [0, 143] {
            let exited = Container::Exited {
                code,
                oom_killed: false,
                node_ran_out: false,
            };
            let unhealthy = Some(HealthStatus::Unhealthy);
            let action = decide(Desired::Running, TaskState::Running, exited, unhealthy);
            let expected = Action::Enter(Transition {
                state: TaskState::Failed,
                message: "started",
                err: format!("task: non-zero exit ({code}): dockerexec: unhealthy container"),
                unhealthy: true,
            });
            assert_eq!(action, expected);
        }
    }

    proptest! {
        #[test]
        fn a_removal_ends_the_task_and_deletes_its_container(
            index in 0..STATES.len(),
            mut container in containers(),
            desired in prop::sample::select(vec![Desired::Ready, Desired::Running, Desired::Shutdown]),
        ) {
            let mut state = STATES[index];
            for _ in 0..3 {
                perform(&remove(desired, state, container), &mut state, &mut container);
            }
            prop_assert!(state.is_terminal());
            prop_assert_eq!(container, Container::Absent);
        }

        #[test]
        fn stop_means_stop(
            index in 0..STATES.len(),
            container in containers(),
            health in healths(),
            remove: bool,
        ) {
            let desired = if remove { Desired::Remove } else { Desired::Shutdown };
            let (state, container) = settle(desired, STATES[index], container, health);
            prop_assert!(state.is_terminal());
            prop_assert!(!matches!(container, Container::Created | Container::Running));
        }

        #[test]
        fn every_start_settles_and_nothing_runs_after_the_end(
            index in 0..STATES.len(),
            container in containers(),
            health in healths(),
            running: bool,
        ) {
            let desired = if running { Desired::Running } else { Desired::Ready };
            let (state, container) = settle(desired, STATES[index], container, health);
            if state.is_terminal() {
                prop_assert!(!matches!(container, Container::Created | Container::Running));
            }
        }
    }
}

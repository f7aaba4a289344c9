//! Restarts a task that has ended while no manager answers.
//!
//! Only managers create tasks, so the same task gets a new container, under the conditions that
//! apply [after a reboot](crate::restart). If the managers have learned of its end, they replace it
//! when they return, and the [pass](crate::pass) holds back its successor until it has stopped.

use std::{sync::Arc, time::Duration};

use shoal_engine::{clock, container::StepError, runtime::Keep};
use shoal_types::{Desired, TaskId, TaskState, TaskStatus, Unready, object::Task};
use tokio::time::{self, Instant};
use tracing::warn;

use super::{Assignment, Worker, WorkerContext};
use crate::{lease, restart, task::files, volumes::mounted_by_task};

/// The shortest delay doubles from the first value, which outlasts an election, to the second. A
/// run that lasts for the second value resets it.
const DELAYS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_mins(1));
/// How long a connected manager may take to store a status. Its disk may have failed.
const COMMIT_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The restarts that the node has decided for one task.
#[derive(Debug, Default)]
pub(super) struct Restarts {
    /// The restarts that count against the policy's limit.
    attempts: u64,
    /// The restarts since the last long run.
    early_ends: u32,
    /// The start of the current run, if the node decided it.
    began: Option<Instant>,
    /// The node has started a task that was waiting for its restart delay.
    is_promoted: bool,
    /// The task has been reported as running.
    has_run: bool,
    /// The time without a manager after which the task starts, if it is waiting for one.
    delay: Option<Duration>,
    alone_since: Option<Instant>,
    pub(super) is_due: bool,
}

impl Restarts {
    /// Updates the delay for the task's local `state`, and applies an earlier decision to start it.
    pub(super) fn follow(&mut self, assignment: &mut Assignment, state: TaskState) {
        self.delay = None;
        self.has_run |= state == TaskState::Running;
        if let Assignment::Task(task) = assignment {
            if self.is_promoted && task.desired == Desired::Ready {
                Arc::make_mut(task).desired = Desired::Running;
            }
            if let Some(began) = self.began.take_if(|_| state.is_terminal()) {
                self.note_end(began.elapsed(), task.spec.restart.window);
            }
            self.delay = self.delay_of(task, state);
        }

        if self.delay.is_none() {
            (self.alone_since, self.is_due) = (None, false);
        }
    }

    /// Returns the status for the managers. They would ignore an earlier state, and send requests
    /// to a task that is starting again.
    pub(super) fn reported(&self, mut status: TaskStatus) -> TaskStatus {
        if self.has_run && status.state < TaskState::Running {
            status.state = TaskState::Running;
            status.err = format!("{}its node is restarting it", Unready::Failing.prefix());
        }
        status
    }

    fn note_end(&mut self, ran: Duration, window: Duration) {
        let is_success = !window.is_zero() && ran >= window;
        self.attempts = if is_success { 0 } else { self.attempts + 1 };
        self.early_ends = if ran >= DELAYS.1 {
            0
        } else {
            self.early_ends + 1
        };
    }

    fn delay_of(&self, task: &Task, state: TaskState) -> Option<Duration> {
        let policy = &task.spec.restart;
        let should_start = match task.desired {
            // The managers decided on this restart before they were lost.
            Desired::Ready => state == TaskState::Ready && task.extensions.may_start_alone,
            Desired::Running => {
                state.is_terminal()
                    && policy.condition.restarts_after(state)
                    && (policy.max_attempts == 0 || self.attempts < policy.max_attempts)
            }
            Desired::Complete | Desired::Shutdown | Desired::Remove => false,
        };

        let backoff = shoal_backoff::delay(DELAYS.0, DELAYS.1, self.early_ends);
        (should_start && !restart::needs_manager(task)).then_some(backoff.max(policy.delay))
    }

    /// Resolves when the managers have been absent for the whole delay. `absence` is like
    /// [`WorkerContext::absence`]. It is cancel-safe.
    pub(super) async fn wait(&mut self, absence: impl Fn() -> Option<Duration>) {
        let Some(delay) = self.delay.filter(|_| !self.is_due) else {
            return std::future::pending().await;
        };
        loop {
            if let Some(patience) = absence() {
                let since = self.alone_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= delay.max(patience) {
                    self.is_due = true;
                    return;
                }
            } else {
                self.alone_since = None;
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl WorkerContext {
    /// Returns the shortest time to wait for the managers, unless they attend to `task`.
    pub(super) fn absence(&self, task: &TaskId) -> Option<Duration> {
        if self.trouble.lock().is_some() {
            return Some(Duration::ZERO);
        }
        self.outbox.has(task).then_some(COMMIT_TIMEOUT)
    }
}

impl Worker {
    /// Starts the task whose restart is due, unless that needs a manager.
    pub(super) async fn restart_alone(&mut self) -> Result<(), StepError> {
        (self.restarts.alone_since, self.restarts.is_due) = (None, false);
        if !self.may_start_alone(&self.task()) {
            return Ok(());
        }

        warn!("restarting the task, because no manager is reachable");
        if self.state().is_terminal() {
            self.begin_again().await?;
        } else {
            self.restarts.is_promoted = true;
        }
        self.restarts.began = Some(Instant::now());
        Ok(())
    }

    fn may_start_alone(&self, task: &Task) -> bool {
        let (context, (set, _)) = (&self.context, self.context.newest());
        let node = context.description.borrow().clone();

        let claims = task
            .extensions
            .volumes
            .iter()
            .map(|claim| claim.name.clone());
        let was_sent = claims
            .chain(task.anonymous_volume())
            .any(|name| context.engine.volumes().is_untouched(&name));

        // The task's successor may be writing to the same storage from another node.
        let mut mounts = task.spec.container.mounts.iter();
        let is_shared = mounts.any(|mount| mount.kind.plugin().is_some())
            || mounted_by_task(task).iter().any(|name| {
                context
                    .engine
                    .volumes()
                    .get(name)
                    .is_ok_and(|volume| volume.has_options())
            });

        self.requests.removal().is_none()
            && !is_shared
            && !was_sent
            && !lease::may_have_failed_over(context, task, &set)
            // A restarted daemon has no secrets.
            && files::files(task, &set, &node).is_ok()
    }

    /// Forgets the task's container and its end. The task keeps its log and its host ports.
    async fn begin_again(&mut self) -> Result<(), StepError> {
        self.container
            .delete(Keep {
                log: true,
                layer: false,
            })
            .await?;
        (self.owner, self.probe) = (None, None);

        let saved = &self.context.saved;
        shoal_engine::on_disk(|| saved.forget_run(&self.id));
        self.update_local(|local| {
            (local.health, local.was_healthy, local.is_removed) = (None, false, false);
            local.running_since = None;
        });
        self.set_status(TaskStatus {
            state: TaskState::Accepted,
            at: clock::now(),
            message: "restarted because no manager is reachable".into(),
            ports: saved.ports_of(&self.id),
            ..TaskStatus::default()
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::spec::{RestartCondition, ServiceSpec};

    use super::*;
    use crate::task::tests::task;

    fn restarts(state: TaskState, edit: impl FnOnce(&mut Task)) -> bool {
        let mut task = task();
        edit(&mut task);
        Restarts::default().delay_of(&task, state).is_some()
    }

    #[test]
    fn the_restart_policy_decides_unless_the_task_needs_a_manager() {
        use TaskState::{Complete, Failed, Ready, Running};

        assert!(restarts(Failed, |_| {}) && restarts(Complete, |_| {}));
        assert!(!restarts(Running, |_| {}));
        assert!(!restarts(Complete, |t| t.spec.restart.condition =
            RestartCondition::OnFailure));
        assert!(!restarts(Failed, |t| t.spec.restart.condition =
            RestartCondition::None));
        assert!(!restarts(Failed, |t| t.desired = Desired::Shutdown));
        assert!(!restarts(Failed, |t| t.desired = Desired::Complete));

        let label = (ServiceSpec::WRITERS_LABEL.to_owned(), "one".to_owned());
        assert!(!restarts(Failed, |t| t.service_labels.extend([label])));

        let delay = |t: &mut Task| t.desired = Desired::Ready;
        assert!(restarts(Ready, |t| {
            delay(t);
            t.extensions.may_start_alone = true;
        }));
        assert!(!restarts(Ready, delay));
    }

    #[test]
    fn a_task_that_starts_again_is_reported_as_not_ready() {
        let mut restarts = Restarts::default();
        assert_eq!(restarts.reported(TaskStatus::default()).unready(), None);

        restarts.follow(&mut Assignment::Task(Arc::new(task())), TaskState::Running);
        assert!(restarts.reported(TaskStatus::default()).unready().is_some());
    }

    #[test]
    fn early_ends_lengthen_the_delay_and_use_up_the_attempts() {
        let (mut task, mut restarts) = (task(), Restarts::default());
        task.spec.restart.max_attempts = 5;
        let delays = [1, 1, 1, 90, 1].map(|ran| {
            restarts.note_end(Duration::from_secs(ran), Duration::ZERO);
            restarts
                .delay_of(&task, TaskState::Failed)
                .map(|delay| delay.as_secs())
        });
        assert_eq!(delays, [Some(20), Some(40), Some(60), Some(10), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_uninterrupted_time_without_a_session_counts() {
        let mut restarts = Restarts::default();
        restarts.follow(&mut Assignment::Task(Arc::new(task())), TaskState::Failed);

        for (is_alone, seconds, is_due) in [
            (true, 8, false),
            (false, 60, false),
            (true, 8, false),
            (true, 3, true),
        ] {
            let absence = || is_alone.then_some(Duration::ZERO);
            let waited = time::timeout(Duration::from_secs(seconds), restarts.wait(absence)).await;
            assert_eq!(waited.is_ok(), is_due);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_manager_that_stores_nothing_gets_more_time() {
        let mut restarts = Restarts::default();
        restarts.follow(&mut Assignment::Task(Arc::new(task())), TaskState::Failed);

        for is_due in [false, true] {
            let due = restarts.wait(|| Some(COMMIT_TIMEOUT));
            assert_eq!(
                time::timeout(Duration::from_secs(40), due).await.is_ok(),
                is_due
            );
        }
    }
}

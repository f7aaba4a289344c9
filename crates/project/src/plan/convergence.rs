//! Decides when a rollout is over: converged, rolled back, given up, stuck, or with nothing to run. Every command that waits for
//! a service uses this.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::wire::{Service, UpdateState};
use shoal_types::TaskCause;
use tokio::time::Instant;

use super::progress::{Obstacle, Progress};
use crate::model::step::Operation;

/// How long tasks must keep running if the service sets no monitoring period. This is SwarmKit's default.
const MONITOR: Duration = Duration::from_secs(5);
/// How long to wait for the first tasks of a global service before concluding that no node matches.
const FIRST_TASKS: Duration = Duration::from_secs(3);
/// The timeout for tasks that no node accepts. Retries fail in the same way until the service or the nodes change.
const UNPLACED: Duration = Duration::from_secs(30);
/// The timeout for tasks that keep crashing. They may be waiting for another service, such as a database that is starting.
const CRASHING: Duration = Duration::from_mins(1);
/// Fewer failures than this may be transient.
const FAILURES: usize = 3;

/// The result of one poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Status {
    /// Still in progress.
    InProgress,
    /// All tasks are running, and must keep running for this long.
    Verifying(Duration),
    /// A task failed during verification.
    TaskFailed,
    /// Succeeded, with an optional message.
    Done(String),
    /// Failed, and will not recover without intervention.
    Failed(String),
    /// The orchestrator paused or rolled back the update. The last failed task has the reason.
    Aborted(String),
}

/// The state of a rollout across polls.
#[derive(Debug)]
pub(crate) struct Rollout {
    operation: Operation,
    started_at: Instant,
    converged_at: Option<Instant>,
    /// When all tasks had either reached their desired state or failed permanently. `None` unless at least one has failed.
    settled_at: Option<Instant>,
    /// When `most_converged` last increased.
    progress_at: Instant,
    /// The highest number of tasks seen in their desired state.
    most_converged: u64,
    verify_failures: usize,
    failures: BTreeSet<String>,
    /// The orchestrator's reason for a rollback.
    rollback: String,
}

/// A negative duration counts as zero.
fn duration(nanos: Option<i64>) -> Duration {
    Duration::from_nanos(nanos.unwrap_or(0).try_into().unwrap_or(0))
}

impl Rollout {
    pub(crate) fn new(operation: Operation, now: Instant) -> Self {
        Self {
            operation,
            started_at: now,
            converged_at: None,
            settled_at: None,
            progress_at: now,
            most_converged: 0,
            verify_failures: 0,
            failures: BTreeSet::new(),
            rollback: String::new(),
        }
    }

    /// Whether all tasks were running at the last poll.
    pub(crate) fn has_converged(&self) -> bool {
        self.converged_at.is_some()
    }

    pub(crate) fn observe(&mut self, service: &Service, view: &Progress, now: Instant) -> Status {
        if view.converged() > self.most_converged {
            self.most_converged = view.converged();
            self.progress_at = now;
        }
        self.failures.extend(view.failures.iter().cloned());
        let must_complete = self.operation == Operation::Completion && view.desired > 0;
        // A task that exits during an update pauses the update, even with status 0.
        let has_completed = view.finished == view.desired && !service.update_state().is_rollback();
        if must_complete
            && has_completed
            && let Some(done) = self.check_ended(service, view, now)
        {
            return done;
        }
        let outcome = self
            .check_update(service, view)
            .or_else(|| self.check_ended(service, view, now))
            .unwrap_or_else(|| self.check_tasks(service, view, now));
        // The old tasks can be running again before the rollback completes. That is not success.
        let rolls_back = *service.update_state() == UpdateState::RollbackStarted;
        match outcome {
            Status::Done(_) | Status::Verifying(_) if must_complete => Status::InProgress,
            Status::Done(_) if rolls_back && self.operation == Operation::Rollout => {
                Status::InProgress
            }
            outcome => outcome,
        }
    }

    /// Returns a status if the service's update status determines it.
    fn check_update(&mut self, service: &Service, view: &Progress) -> Option<Status> {
        let status = service.update_status.as_ref()?;
        let message = &status.message;
        match status.state {
            UpdateState::Paused => {
                Some(Status::Aborted(format!("service update paused: {message}")))
            }
            UpdateState::RollbackPaused => Some(Status::Aborted(format!(
                "service rollback paused: {message}"
            ))),
            UpdateState::RollbackStarted => {
                message.clone_into(&mut self.rollback);
                None
            }
            UpdateState::RollbackCompleted if self.operation != Operation::Rollback => {
                let why = if self.rollback.is_empty() {
                    message
                } else {
                    &self.rollback
                };
                Some(Status::Aborted(format!(
                    "the service was rolled back: {why}"
                )))
            }
            UpdateState::Completed if self.operation == Operation::Completion => None,
            UpdateState::Completed if view.failed() == 0 && !self.has_converged() => {
                Some(Status::Done(String::new()))
            }
            _ => None,
        }
    }

    /// Returns a status if the tasks that will not be restarted determine it.
    fn check_ended(&mut self, service: &Service, view: &Progress, now: Instant) -> Option<Status> {
        if view.desired == 0 {
            let has_waited = now.duration_since(self.started_at) >= FIRST_TASKS;
            return match view.may_grow {
                true if !has_waited => Some(Status::InProgress),
                true => Some(Status::Done("nothing to run: no node fits".to_owned())),
                false => Some(Status::Done("nothing to run".to_owned())),
            };
        }
        if view.finished == view.desired {
            return Some(Status::Done(if view.is_job {
                "job complete".to_owned()
            } else {
                "all tasks are complete".to_owned()
            }));
        }
        if view.failed() == 0 || view.converged() + view.failed() < view.desired {
            self.settled_at = None;
            return None;
        }
        // A job's rejected task looks given up until its restart delay has passed.
        let policy = service.spec.task_template.restart_policy.as_ref();
        let is_final = policy.is_some_and(|policy| policy.condition == "none");
        let delay = if view.is_job && !is_final {
            duration(policy.and_then(|policy| policy.delay)) + MONITOR
        } else {
            Duration::ZERO
        };
        let since = *self.settled_at.get_or_insert(now);
        if now.duration_since(since) < delay {
            return Some(Status::InProgress);
        }
        let why = view.given_up.first().map_or("", String::as_str);
        Some(Status::Failed(format!(
            "{} of {} tasks failed and will not be restarted: {why}",
            view.failed(),
            view.desired
        )))
    }

    fn check_tasks(&mut self, service: &Service, view: &Progress, now: Instant) -> Status {
        let config = service.spec.update_config.as_ref();
        if view.converged() == view.desired {
            let monitor = match duration(config.map(|config| config.monitor)) {
                Duration::ZERO => MONITOR,
                monitor => monitor,
            };
            let since = *self.converged_at.get_or_insert(now);
            return match monitor.checked_sub(now.duration_since(since)) {
                Some(left) if !left.is_zero() => Status::Verifying(left),
                _ => Status::Done(String::new()),
            };
        }
        if self.converged_at.take().is_some() {
            self.verify_failures += 1;
            if self.verify_failures == 1 {
                self.progress_at = now;
            }
            if self.verify_failures < FAILURES || now.duration_since(self.progress_at) < CRASHING {
                return Status::TaskFailed;
            }
            let why = match &view.obstacle {
                Some(Obstacle::Unplaced(why) | Obstacle::Rejected(why) | Obstacle::Failed(why)) => {
                    why
                }
                None => "they keep restarting",
            };
            return Status::Failed(format!("tasks do not stay running: {why}"));
        }
        let waited = now.duration_since(self.progress_at);
        let (timeout, why) = match &view.obstacle {
            // The task waits for its volumes, which may take minutes to copy.
            Some(Obstacle::Unplaced(why))
                if TaskCause::from_text(why) == Some(TaskCause::DataMoving) =>
            {
                self.progress_at = now;
                return Status::InProgress;
            }
            Some(Obstacle::Unplaced(why)) => (UNPLACED, why),
            Some(Obstacle::Rejected(why)) if self.failures.len() >= FAILURES => (UNPLACED, why),
            Some(Obstacle::Failed(why)) if self.failures.len() >= FAILURES => (CRASHING, why),
            _ => return Status::InProgress,
        };
        if waited < timeout {
            return Status::InProgress;
        }
        let is_update = *service.update_state() == UpdateState::Updating;
        let which = if is_update { " the new version" } else { "" };
        let needs_room_for_both = is_update
            && config.is_some_and(|config| config.order == "start-first")
            && matches!(view.obstacle, Some(Obstacle::Unplaced(_)));
        let room = if needs_room_for_both {
            "\nstart-first needs resources for both the old and the new task; stop-first does not"
        } else {
            ""
        };
        Status::Failed(format!(
            "{} of {} tasks are running{which}, with no progress for {} seconds: {why}{room}",
            view.converged(),
            view.desired,
            waited.as_secs()
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::typed;

    fn view(running: u64, desired: u64) -> Progress {
        Progress {
            desired,
            running,
            ..Progress::default()
        }
    }

    /// Returns the status `seconds` after the start.
    fn after(
        rollout: &mut Rollout,
        service: &serde_json::Value,
        view: &Progress,
        seconds: u64,
    ) -> Status {
        let now = rollout.started_at + Duration::from_secs(seconds);
        rollout.observe(&typed(service.clone()), view, now)
    }

    fn failed(outcome: Status) -> String {
        match outcome {
            Status::Failed(why) | Status::Aborted(why) => why,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_completion_needs_finished_tasks_whatever_the_update_status() {
        let mut rollout = Rollout::new(Operation::Completion, Instant::now());
        let service = |state: &str| json!({"UpdateStatus": {"State": state}});
        for seconds in [0, 600] {
            let status = after(&mut rollout, &service("completed"), &view(1, 1), seconds);
            assert_eq!(status, Status::InProgress);
        }
        let finished = Progress {
            finished: 1,
            ..view(0, 1)
        };
        let status = after(&mut rollout, &service("paused"), &finished, 601);
        assert_eq!(status, Status::Done("all tasks are complete".into()));
        let status = after(&mut rollout, &service("rollback_completed"), &finished, 602);
        assert!(matches!(status, Status::Aborted(_)), "{status:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_have_to_stay_before_a_rollout_is_complete() {
        let mut rollout = Rollout::new(Operation::Rollout, Instant::now());
        let service = json!({"Spec": {"UpdateConfig": {"Monitor": 2_000_000_000_u64}}});
        let mut look = |running, seconds| after(&mut rollout, &service, &view(running, 2), seconds);
        assert_eq!(look(1, 0), Status::InProgress);
        assert_eq!(look(2, 1), Status::Verifying(Duration::from_secs(2)));
        assert_eq!(look(1, 2), Status::TaskFailed);
        assert_eq!(look(2, 3), Status::Verifying(Duration::from_secs(2)));
        assert_eq!(look(2, 5), Status::Done(String::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn what_ends_for_good_ends_the_wait() {
        let none = json!({});
        let new = || Rollout::new(Operation::Rollout, Instant::now());
        let finished = Progress {
            finished: 2,
            ..view(0, 2)
        };
        let done = Status::Done("all tasks are complete".into());
        assert_eq!(after(&mut new(), &none, &finished, 0), done);
        let given_up = Progress {
            given_up: vec!["task: non-zero exit (3)".into()],
            ..view(1, 2)
        };
        assert_eq!(
            failed(after(&mut new(), &none, &given_up, 0)),
            "1 of 2 tasks failed and will not be restarted: task: non-zero exit (3)"
        );
        // The other task can still start.
        let going = Progress {
            running: 0,
            ..given_up.clone()
        };
        assert_eq!(after(&mut new(), &none, &going, 0), Status::InProgress);
        // The successor of a job's task comes after the delay.
        let job = Progress {
            is_job: true,
            ..given_up
        };
        let mut rollout = new();
        assert_eq!(after(&mut rollout, &none, &job, 0), Status::InProgress);
        failed(after(&mut rollout, &none, &job, 6));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_to_run_is_done() {
        let none = json!({});
        let mut rollout = Rollout::new(Operation::Rollout, Instant::now());
        let scaled_to_zero = after(&mut rollout, &none, &view(0, 0), 0);
        assert_eq!(scaled_to_zero, Status::Done("nothing to run".into()));
        let global = Progress {
            may_grow: true,
            ..view(0, 0)
        };
        assert_eq!(after(&mut rollout, &none, &global, 1), Status::InProgress);
        let done = Status::Done("nothing to run: no node fits".into());
        assert_eq!(after(&mut rollout, &none, &global, 3), done);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rollback_is_a_failure_unless_it_was_asked_for() {
        let status = |state: &str, message: &str| json!({"UpdateStatus": {"State": state, "Message": message}});
        let mut rollout = Rollout::new(Operation::Rollout, Instant::now());
        let started = status("rollback_started", "update rolled back due to x");
        assert_eq!(
            after(&mut rollout, &started, &view(0, 1), 0),
            Status::InProgress
        );
        // The old version can be running long before the rollback completes.
        let verifying = Status::Verifying(MONITOR);
        assert_eq!(after(&mut rollout, &started, &view(1, 1), 1), verifying);
        assert_eq!(
            after(&mut rollout, &started, &view(1, 1), 9),
            Status::InProgress
        );
        let completed = status("rollback_completed", "rollback completed");
        assert_eq!(
            failed(after(&mut rollout, &completed, &view(1, 1), 10)),
            "the service was rolled back: update rolled back due to x"
        );
        let mut rollback = Rollout::new(Operation::Rollback, Instant::now());
        let outcome = after(&mut rollback, &completed, &view(1, 1), 0);
        assert_eq!(outcome, Status::Verifying(MONITOR));
        let paused = status("paused", "update paused due to y");
        assert_eq!(
            failed(after(&mut rollback, &paused, &view(1, 1), 1)),
            "service update paused: update paused due to y"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_without_hope_ends_with_the_reason() {
        let none = json!({});
        let mut rollout = Rollout::new(Operation::Rollout, Instant::now());
        let unplaced = Progress {
            obstacle: Some(Obstacle::Unplaced("no suitable node".into())),
            ..view(1, 2)
        };
        assert_eq!(
            after(&mut rollout, &none, &unplaced, 10),
            Status::InProgress
        );
        assert_eq!(
            after(&mut rollout, &none, &unplaced, 39),
            Status::InProgress
        );
        assert_eq!(
            failed(after(&mut rollout, &none, &unplaced, 40)),
            "1 of 2 tasks are running, with no progress for 30 seconds: no suitable node"
        );
        let update = json!({"UpdateStatus": {"State": "updating"}, "Spec": {"UpdateConfig": {"Order": "start-first"}}});
        let said = failed(after(&mut rollout, &update, &unplaced, 41));
        assert!(
            said.contains("running the new version") && said.contains("stop-first"),
            "{said}"
        );
        // One or two failures are no reason to give up.
        let crashing = |failures: &[&str]| Progress {
            failures: failures.iter().map(|id| (*id).to_owned()).collect(),
            obstacle: Some(Obstacle::Failed("exit 1".into())),
            ..view(0, 1)
        };
        let mut rollout = Rollout::new(Operation::Rollout, Instant::now());
        assert_eq!(
            after(&mut rollout, &none, &crashing(&["a", "b"]), 99),
            Status::InProgress
        );
        failed(after(&mut rollout, &none, &crashing(&["b", "c"]), 99));
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_that_run_for_a_moment_again_and_again_end_the_wait() {
        let (mut rollout, none) = (Rollout::new(Operation::Rollout, Instant::now()), json!({}));
        let crashed = Progress {
            obstacle: Some(Obstacle::Failed("exit 3".into())),
            ..view(0, 1)
        };
        let mut round = |at| {
            after(&mut rollout, &none, &view(1, 1), at);
            after(&mut rollout, &none, &crashed, at + 2)
        };
        for at in (0..60).step_by(7) {
            assert_eq!(round(at), Status::TaskFailed);
        }
        assert_eq!(failed(round(63)), "tasks do not stay running: exit 3");
    }
}

//! Decides when a rollout is over: converged, rolled back, given up, stuck, or with nothing to run. Every command that waits for
//! a service uses this.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::wire::Service;
use tokio::time::Instant;

use super::converge::{Obstacle, View};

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

/// The operation that the user requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asked {
    Rollout,
    /// A completed rollback counts as success.
    Rollback,
}

/// The result of one poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Still in progress.
    Going,
    /// All tasks are running, and must keep running for this long.
    Verifying(Duration),
    /// A task failed during verification.
    Relapsed,
    /// Succeeded, with an optional message.
    Done(String),
    /// Failed, and will not recover without intervention.
    Failed(String),
    /// The orchestrator paused or rolled back the update. The last failed task has the reason.
    Undone(String),
}

/// The state of a rollout across polls.
#[derive(Debug)]
pub(super) struct Rollout {
    asked: Asked,
    began: Instant,
    converged_at: Option<Instant>,
    /// Since when every task has either reached its desired state or been given up, with at least one given up.
    settled_at: Option<Instant>,
    /// When `most` last increased.
    progress_at: Instant,
    /// The highest number of tasks seen in their desired state.
    most: u64,
    relapses: usize,
    failures: BTreeSet<String>,
    /// The orchestrator's reason for a rollback.
    rollback: String,
}

fn update_state(service: &Service) -> &str {
    service
        .update_status
        .as_ref()
        .map_or("", |status| &status.state)
}

/// A negative duration counts as zero.
fn duration(nanos: Option<i64>) -> Duration {
    Duration::from_nanos(nanos.unwrap_or(0).try_into().unwrap_or(0))
}

impl Rollout {
    pub(super) fn new(asked: Asked, now: Instant) -> Self {
        Self {
            asked,
            began: now,
            converged_at: None,
            settled_at: None,
            progress_at: now,
            most: 0,
            relapses: 0,
            failures: BTreeSet::new(),
            rollback: String::new(),
        }
    }

    /// Whether all tasks were running at the last poll.
    pub(super) fn has_converged(&self) -> bool {
        self.converged_at.is_some()
    }

    pub(super) fn look(&mut self, service: &Service, view: &View, now: Instant) -> Verdict {
        if view.good() > self.most {
            self.most = view.good();
            self.progress_at = now;
        }
        self.failures.extend(view.failures.iter().cloned());
        let verdict = self
            .of_update(service, view)
            .or_else(|| self.of_ended(service, view, now))
            .unwrap_or_else(|| self.of_tasks(service, view, now));
        // The old tasks can be running again before the rollback completes. That is not success.
        let rolls_back = update_state(service) == "rollback_started";
        match verdict {
            Verdict::Done(_) if rolls_back && self.asked == Asked::Rollout => Verdict::Going,
            verdict => verdict,
        }
    }

    /// Decides by the update status.
    fn of_update(&mut self, service: &Service, view: &View) -> Option<Verdict> {
        let status = service.update_status.as_ref()?;
        let message = &status.message;
        match status.state.as_str() {
            "paused" => Some(Verdict::Undone(format!("service update paused: {message}"))),
            "rollback_paused" => Some(Verdict::Undone(format!(
                "service rollback paused: {message}"
            ))),
            "rollback_started" => {
                message.clone_into(&mut self.rollback);
                None
            }
            "rollback_completed" if self.asked == Asked::Rollout => {
                let why = if self.rollback.is_empty() {
                    message
                } else {
                    &self.rollback
                };
                Some(Verdict::Undone(format!(
                    "the service was rolled back: {why}"
                )))
            }
            "completed" if view.lost() == 0 && !self.has_converged() => {
                Some(Verdict::Done(String::new()))
            }
            _ => None,
        }
    }

    /// Decides by the tasks that will not be restarted.
    fn of_ended(&mut self, service: &Service, view: &View, now: Instant) -> Option<Verdict> {
        if view.wanted == 0 {
            let has_waited = now.duration_since(self.began) >= FIRST_TASKS;
            return match view.may_grow {
                true if !has_waited => Some(Verdict::Going),
                true => Some(Verdict::Done("nothing to run: no node fits".to_owned())),
                false => Some(Verdict::Done("nothing to run".to_owned())),
            };
        }
        if view.finished == view.wanted {
            return Some(Verdict::Done(if view.is_job {
                "job complete".to_owned()
            } else {
                "all tasks are complete".to_owned()
            }));
        }
        if view.lost() == 0 || view.good() + view.lost() < view.wanted {
            self.settled_at = None;
            return None;
        }
        // A job's rejected task looks given up until its restart delay has passed.
        let policy = service.spec.task_template.restart_policy.as_ref();
        let delay = if view.is_job {
            duration(policy.and_then(|policy| policy.delay)) + MONITOR
        } else {
            Duration::ZERO
        };
        let since = *self.settled_at.get_or_insert(now);
        if now.duration_since(since) < delay {
            return Some(Verdict::Going);
        }
        let why = view.given_up.first().map_or("", String::as_str);
        Some(Verdict::Failed(format!(
            "{} of {} tasks given up: {why}",
            view.lost(),
            view.wanted
        )))
    }

    fn of_tasks(&mut self, service: &Service, view: &View, now: Instant) -> Verdict {
        let config = service.spec.update_config.as_ref();
        if view.good() == view.wanted {
            let monitor = match duration(config.map(|config| config.monitor)) {
                Duration::ZERO => MONITOR,
                monitor => monitor,
            };
            let since = *self.converged_at.get_or_insert(now);
            return match monitor.checked_sub(now.duration_since(since)) {
                Some(left) if !left.is_zero() => Verdict::Verifying(left),
                _ => Verdict::Done(String::new()),
            };
        }
        if self.converged_at.take().is_some() {
            self.relapses += 1;
            if self.relapses == 1 {
                self.progress_at = now;
            }
            if self.relapses < FAILURES || now.duration_since(self.progress_at) < CRASHING {
                return Verdict::Relapsed;
            }
            let why = match &view.obstacle {
                Some(Obstacle::Unplaced(why) | Obstacle::Rejected(why) | Obstacle::Failed(why)) => {
                    why
                }
                None => "they keep restarting",
            };
            return Verdict::Failed(format!("tasks do not stay running: {why}"));
        }
        let waited = now.duration_since(self.progress_at);
        let (timeout, why) = match &view.obstacle {
            Some(Obstacle::Unplaced(why)) => (UNPLACED, why),
            Some(Obstacle::Rejected(why)) if self.failures.len() >= FAILURES => (UNPLACED, why),
            Some(Obstacle::Failed(why)) if self.failures.len() >= FAILURES => (CRASHING, why),
            _ => return Verdict::Going,
        };
        if waited < timeout {
            return Verdict::Going;
        }
        let is_update = update_state(service) == "updating";
        let which = if is_update { " the new version" } else { "" };
        let is_beside = is_update
            && config.is_some_and(|config| config.order == "start-first")
            && matches!(view.obstacle, Some(Obstacle::Unplaced(_)));
        let room = if is_beside {
            "\nstart-first needs resources for both the old and the new task; stop-first does not"
        } else {
            ""
        };
        Verdict::Failed(format!(
            "{} of {} tasks run{which}, and no more for {} seconds: {why}{room}",
            view.good(),
            view.wanted,
            waited.as_secs()
        ))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    fn view(running: u64, wanted: u64) -> View {
        View {
            wanted,
            running,
            ..View::default()
        }
    }

    /// Returns the verdict `seconds` after the start.
    fn after(
        rollout: &mut Rollout,
        service: &serde_json::Value,
        view: &View,
        seconds: u64,
    ) -> Verdict {
        let now = rollout.began + Duration::from_secs(seconds);
        rollout.look(&typed(service.clone()), view, now)
    }

    fn failed(verdict: Verdict) -> String {
        match verdict {
            Verdict::Failed(why) | Verdict::Undone(why) => why,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_have_to_stay_before_a_rollout_is_complete() {
        let mut rollout = Rollout::new(Asked::Rollout, Instant::now());
        let service = json!({"Spec": {"UpdateConfig": {"Monitor": 2_000_000_000_u64}}});
        let mut look = |running, seconds| after(&mut rollout, &service, &view(running, 2), seconds);
        assert_eq!(look(1, 0), Verdict::Going);
        assert_eq!(look(2, 1), Verdict::Verifying(Duration::from_secs(2)));
        assert_eq!(look(1, 2), Verdict::Relapsed);
        assert_eq!(look(2, 3), Verdict::Verifying(Duration::from_secs(2)));
        assert_eq!(look(2, 5), Verdict::Done(String::new()));
    }

    #[tokio::test(start_paused = true)]
    async fn what_ends_for_good_ends_the_wait() {
        let none = json!({});
        let new = || Rollout::new(Asked::Rollout, Instant::now());
        let finished = View {
            finished: 2,
            ..view(0, 2)
        };
        let done = Verdict::Done("all tasks are complete".into());
        assert_eq!(after(&mut new(), &none, &finished, 0), done);
        let given_up = View {
            given_up: vec!["task: non-zero exit (3)".into()],
            ..view(1, 2)
        };
        assert_eq!(
            failed(after(&mut new(), &none, &given_up, 0)),
            "1 of 2 tasks given up: task: non-zero exit (3)"
        );
        // The other task can still start.
        let going = View {
            running: 0,
            ..given_up.clone()
        };
        assert_eq!(after(&mut new(), &none, &going, 0), Verdict::Going);
        // The successor of a job's task comes after the delay.
        let job = View {
            is_job: true,
            ..given_up
        };
        let mut rollout = new();
        assert_eq!(after(&mut rollout, &none, &job, 0), Verdict::Going);
        failed(after(&mut rollout, &none, &job, 6));
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_to_run_is_done() {
        let none = json!({});
        let mut rollout = Rollout::new(Asked::Rollout, Instant::now());
        let scaled_to_zero = after(&mut rollout, &none, &view(0, 0), 0);
        assert_eq!(scaled_to_zero, Verdict::Done("nothing to run".into()));
        let global = View {
            may_grow: true,
            ..view(0, 0)
        };
        assert_eq!(after(&mut rollout, &none, &global, 1), Verdict::Going);
        let done = Verdict::Done("nothing to run: no node fits".into());
        assert_eq!(after(&mut rollout, &none, &global, 3), done);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rollback_is_a_failure_unless_it_was_asked_for() {
        let status = |state: &str, message: &str| json!({"UpdateStatus": {"State": state, "Message": message}});
        let mut rollout = Rollout::new(Asked::Rollout, Instant::now());
        let started = status("rollback_started", "update rolled back due to x");
        assert_eq!(
            after(&mut rollout, &started, &view(0, 1), 0),
            Verdict::Going
        );
        // The old version can be running long before the rollback completes.
        let verifying = Verdict::Verifying(MONITOR);
        assert_eq!(after(&mut rollout, &started, &view(1, 1), 1), verifying);
        assert_eq!(
            after(&mut rollout, &started, &view(1, 1), 9),
            Verdict::Going
        );
        let completed = status("rollback_completed", "rollback completed");
        assert_eq!(
            failed(after(&mut rollout, &completed, &view(1, 1), 10)),
            "the service was rolled back: update rolled back due to x"
        );
        let mut rollback = Rollout::new(Asked::Rollback, Instant::now());
        let verdict = after(&mut rollback, &completed, &view(1, 1), 0);
        assert_eq!(verdict, Verdict::Verifying(MONITOR));
        let paused = status("paused", "update paused due to y");
        assert_eq!(
            failed(after(&mut rollback, &paused, &view(1, 1), 1)),
            "service update paused: update paused due to y"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_wait_without_hope_ends_with_the_reason() {
        let none = json!({});
        let mut rollout = Rollout::new(Asked::Rollout, Instant::now());
        let unplaced = View {
            obstacle: Some(Obstacle::Unplaced("no suitable node".into())),
            ..view(1, 2)
        };
        assert_eq!(after(&mut rollout, &none, &unplaced, 10), Verdict::Going);
        assert_eq!(after(&mut rollout, &none, &unplaced, 39), Verdict::Going);
        assert_eq!(
            failed(after(&mut rollout, &none, &unplaced, 40)),
            "1 of 2 tasks run, and no more for 30 seconds: no suitable node"
        );
        let update = json!({"UpdateStatus": {"State": "updating"}, "Spec": {"UpdateConfig": {"Order": "start-first"}}});
        let said = failed(after(&mut rollout, &update, &unplaced, 41));
        assert!(
            said.contains("run the new version") && said.contains("stop-first"),
            "{said}"
        );
        // One or two failures are no reason to give up.
        let crashing = |failures: &[&str]| View {
            failures: failures.iter().map(|id| (*id).to_owned()).collect(),
            obstacle: Some(Obstacle::Failed("exit 1".into())),
            ..view(0, 1)
        };
        let mut rollout = Rollout::new(Asked::Rollout, Instant::now());
        assert_eq!(
            after(&mut rollout, &none, &crashing(&["a", "b"]), 99),
            Verdict::Going
        );
        failed(after(&mut rollout, &none, &crashing(&["b", "c"]), 99));
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_that_run_for_a_moment_again_and_again_end_the_wait() {
        let (mut rollout, none) = (Rollout::new(Asked::Rollout, Instant::now()), json!({}));
        let crashed = View {
            obstacle: Some(Obstacle::Failed("exit 3".into())),
            ..view(0, 1)
        };
        let mut round = |at| {
            after(&mut rollout, &none, &view(1, 1), at);
            after(&mut rollout, &none, &crashed, at + 2)
        };
        for at in (0..60).step_by(7) {
            assert_eq!(round(at), Verdict::Relapsed);
        }
        assert_eq!(failed(round(63)), "tasks do not stay running: exit 3");
    }
}

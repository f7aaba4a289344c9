//! Decides whether exit status 0 ends a Compose service that has no `restart`.
//!
//! Such a service has the restart condition `on-failure`, so that a seed runs once. A worker or a
//! database also exits with 0 when it is stopped or recycles itself, and must be restarted.

use std::time::Duration;

use shoal_engine::runtime::ExitStatus;
use shoal_types::{TaskState, TaskStatus, object::Task};

use super::machine::Transition;

/// A program that has run this long is not a one-shot command.
const LONG_RUNNING: Duration = Duration::from_mins(1);
/// A program that has run this long may be of either kind, so the managers report its completion.
const AMBIGUOUS: Duration = Duration::from_secs(15);

/// Turns the completion of a long-running or signalled program into a failure.
pub(super) fn correct(next: &mut Transition, task: &Task, exit: &ExitStatus, was_signalled: bool) {
    if next.state != TaskState::Complete || !task.may_be_one_shot() {
        return;
    }

    let ran = exit.at.duration_since(exit.started_at.unwrap_or(exit.at));
    let error = if was_signalled {
        "the container was stopped"
    } else if ran.unsigned_abs() >= LONG_RUNNING {
        TaskStatus::LATE_EXIT
    } else {
        if ran.unsigned_abs() >= AMBIGUOUS {
            next.message = TaskStatus::SLOW_EXIT;
        }
        return;
    };
    *next = Transition::new(TaskState::Failed, "started", error.to_owned());
}

#[cfg(test)]
mod tests {
    use shoal_types::spec::ServiceSpec;

    use super::*;
    use crate::task::tests::task;

    #[test]
    fn only_a_short_program_that_exits_by_itself_completes() {
        for (has_label, end, was_signalled, expected) in [
            (true, "00:14", false, TaskState::Complete),
            (true, "00:59", false, TaskState::Complete),
            (true, "01:00", false, TaskState::Failed),
            (true, "00:01", true, TaskState::Failed),
            (false, "05:00", true, TaskState::Complete),
        ] {
            let mut task = task();
            task.extensions.compose = true;
            let label = (ServiceSpec::RESTART_LABEL.to_owned(), "auto".to_owned());
            task.service_labels.extend(has_label.then_some(label));
            let exit = ExitStatus {
                code: 0,
                oom_killed: false,
                node_ran_out: false,
                cpu_nanos: 0,
                started_at: Some("2026-01-01T00:00:00Z".parse().unwrap()),
                at: format!("2026-01-01T00:{end}Z").parse().unwrap(),
                reason: None,
            };

            let mut next = Transition::new(TaskState::Complete, "finished", String::new());
            correct(&mut next, &task, &exit, was_signalled);
            assert_eq!(next.state, expected, "{has_label} {end} {was_signalled}");
            assert_eq!(next.message == TaskStatus::SLOW_EXIT, end == "00:59");
        }
    }
}

//! Restart policies: whether and when a container is started again.

use std::time::Duration;

use super::{Goal, GoalState, RestartPolicy, Run};

/// The delay before the first restart. The delay doubles with each further restart.
const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_mins(1);
/// If a container runs for at least this long, its restart delay is reset.
const STABLE_RUN: Duration = Duration::from_secs(10);

/// Returns the delay before restarting a container that exited by itself, or `None` if it is not restarted.
pub(crate) fn pause_after(
    policy: RestartPolicy,
    code: i32,
    restarts: u32,
    lasted: Duration,
    last_pause: Duration,
) -> Option<Duration> {
    let again = match policy {
        RestartPolicy::No => false,
        RestartPolicy::Always | RestartPolicy::UnlessStopped => true,
        RestartPolicy::OnFailure { most } => code != 0 && (most == 0 || restarts < most),
    };
    let pause = if lasted >= STABLE_RUN || last_pause.is_zero() {
        FIRST_DELAY
    } else {
        shoal_backoff::doubled(last_pause, MAX_DELAY)
    };
    again.then_some(pause)
}

/// Returns the new goal of a container whose goal was set before a reboot, or `None` to keep the current one.
pub(crate) fn goal_after_boot(
    policy: RestartPolicy,
    goal: &Goal,
    run: &Run,
    boot: &str,
) -> Option<Goal> {
    if goal.boot == boot || matches!(goal.state, GoalState::Gone { .. }) {
        return None;
    }
    let was_running = goal.state == GoalState::Running;
    let has_failed = run.start != goal.starts || run.end.as_ref().is_none_or(|end| end.code != 0);
    let again = match policy {
        RestartPolicy::No => false,
        // Start any container that has been started before, even if the user has stopped it.
        RestartPolicy::Always => goal.starts > 0,
        RestartPolicy::UnlessStopped => was_running,
        RestartPolicy::OnFailure { .. } => was_running && has_failed,
    };
    let stopped = GoalState::STOPPED;
    Some(Goal {
        state: if again { GoalState::Running } else { stopped },
        starts: goal.starts + u32::from(again),
        boot: boot.to_owned(),
        by_boot: again,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::standalone::End;

    #[test]
    fn policies_are_dockers_and_pauses_grow() {
        let short = Duration::from_secs(1);
        let pause = |policy, code, restarts, last| pause_after(policy, code, restarts, short, last);
        let first = Some(FIRST_DELAY);
        assert_eq!(pause(RestartPolicy::No, 1, 0, Duration::ZERO), None);
        assert_eq!(pause(RestartPolicy::Always, 0, 99, Duration::ZERO), first);
        let on_failure = RestartPolicy::OnFailure { most: 2 };
        assert_eq!(pause(on_failure, 0, 0, Duration::ZERO), None);
        assert_eq!(pause(on_failure, 1, 1, Duration::ZERO), first);
        assert_eq!(pause(on_failure, 1, 2, Duration::ZERO), None);
        let mut last = Duration::ZERO;
        for _ in 0..20 {
            let next = pause(RestartPolicy::Always, 1, 0, last).expect("always");
            assert!(next >= last && next <= MAX_DELAY);
            last = next;
        }
        assert_eq!(last, MAX_DELAY);
        assert_eq!(
            pause_after(RestartPolicy::Always, 1, 0, STABLE_RUN, last),
            first
        );
    }

    #[test]
    fn after_a_reboot_runs_what_should() {
        use RestartPolicy::{Always, No, OnFailure, UnlessStopped};

        let running = GoalState::Running;
        let stopped = GoalState::Stopped {
            signal: None,
            grace: None,
        };
        let runs = |policy, state, starts, code: Option<i32>| {
            let goal = Goal::new(state, starts, "before".to_owned());
            let end = code.map(|code| End {
                code,
                ..End::default()
            });
            let run = Run {
                start: starts,
                end,
                ..Run::default()
            };
            let goal = goal_after_boot(policy, &goal, &run, "now").expect("another boot");
            assert_eq!(goal.boot, "now");
            goal.state == running
        };
        assert!(!runs(No, running, 1, None));
        assert!(runs(Always, stopped, 1, Some(0)) && !runs(Always, stopped, 0, None));
        assert!(runs(UnlessStopped, running, 1, None) && !runs(UnlessStopped, stopped, 1, None));
        let on_failure = OnFailure { most: 3 };
        assert!(runs(on_failure, running, 1, None) && runs(on_failure, running, 1, Some(2)));
        assert!(!runs(on_failure, running, 1, Some(0)) && !runs(on_failure, stopped, 1, None));
    }

    #[test]
    fn within_a_boot_the_goal_stays() {
        let goal = Goal::new(GoalState::Running, 1, "now".to_owned());
        let run = Run::default();
        assert_eq!(goal_after_boot(RestartPolicy::No, &goal, &run, "now"), None);
    }
}

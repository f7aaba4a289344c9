//! Decides the next step for a standalone container, as a pure function of its goal, its latest run and its state in the runtime.

use shoal_types::Timestamp;

use super::{Goal, GoalState, Run};

/// The container's state in the runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Absent,
    /// Created, but not started.
    Created,
    Running,
    /// Exited, but not cleaned up yet.
    Exited,
}

pub(crate) struct View<'a> {
    pub goal: &'a Goal,
    pub auto_remove: bool,
    pub presence: Presence,
    pub run: &'a Run,
    /// Whether clients currently see the container as running or restarting.
    pub is_active: bool,
    pub now: Timestamp,
}

/// The next step for a container. Every step is idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Act(Action),
    Stop {
        signal: Option<i32>,
        grace: Option<i64>,
    },
    /// Wait for a change, or until this time.
    Wait {
        until: Option<Timestamp>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Begin a new run and create its container.
    Create,
    Start,
    /// Record how the run ended, and delete its process and namespaces. The layer and the log are kept.
    Clear,
    /// Record that the run was lost: its exit status is unknown.
    Lose,
    /// Remove the container and all of its data.
    Remove,
    /// Mark an exited `--rm` container for removal.
    Retire,
    /// Report the container as exited instead of restarting.
    CancelRestart,
}

pub(crate) fn decide(view: &View<'_>) -> Step {
    let View {
        goal,
        auto_remove,
        presence,
        run,
        is_active,
        now,
    } = *view;
    let idle = if is_active {
        Step::Act(Action::CancelRestart)
    } else {
        Step::Wait { until: None }
    };
    match (goal.state, presence) {
        (GoalState::Gone { .. }, _) => Step::Act(Action::Remove),
        (GoalState::Stopped { signal, grace }, Presence::Running) => Step::Stop { signal, grace },
        (_, Presence::Exited) | (GoalState::Stopped { .. }, Presence::Created) => {
            Step::Act(Action::Clear)
        }
        (GoalState::Stopped { .. }, Presence::Absent) => {
            let has_run = run.start > 0;
            match &run.end {
                None if has_run => Step::Act(Action::Lose),
                Some(_) if auto_remove => Step::Act(Action::Retire),
                _ => idle,
            }
        }
        (GoalState::Running, Presence::Created) => Step::Act(Action::Start),
        (GoalState::Running, Presence::Running) => Step::Wait { until: None },
        (GoalState::Running, Presence::Absent) if run.start != goal.starts => {
            Step::Act(Action::Create)
        }
        (GoalState::Running, Presence::Absent) => match &run.end {
            None => Step::Act(Action::Lose),
            Some(end) => match end.again {
                Some(at) if at <= now => Step::Act(Action::Create),
                Some(at) => Step::Wait { until: Some(at) },
                None if auto_remove => Step::Act(Action::Retire),
                None => idle,
            },
        },
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::standalone::End;

    const GONE: GoalState = GoalState::Gone { volumes: true };
    const STOPPED: GoalState = GoalState::Stopped {
        signal: None,
        grace: None,
    };

    #[derive(Debug, Clone)]
    struct World {
        goal: Goal,
        auto_remove: bool,
        presence: Presence,
        run: Run,
        now: Timestamp,
        is_gone: bool,
    }

    impl World {
        /// Applies the decided step to a model in which every effect succeeds. Returns `false` once there is nothing to do.
        fn step(&mut self) -> bool {
            let step = decide(&View {
                goal: &self.goal,
                auto_remove: self.auto_remove,
                presence: self.presence,
                run: &self.run,
                is_active: self.is_restarting(),
                now: self.now,
            });
            let end = || End {
                code: 255,
                ..End::default()
            };
            match step {
                Step::Act(Action::Create) => {
                    let restarts = if self.run.start == self.goal.starts {
                        self.run.restarts + 1
                    } else {
                        0
                    };
                    self.presence = Presence::Created;
                    self.run = Run {
                        start: self.goal.starts,
                        restarts,
                        ..Run::default()
                    };
                }
                Step::Act(Action::Start) => self.presence = Presence::Running,
                Step::Stop { .. } => self.presence = Presence::Exited,
                Step::Act(Action::Clear) => {
                    self.presence = Presence::Absent;
                    self.run.end.get_or_insert_with(end);
                }
                Step::Act(Action::Lose) => self.run.end = Some(end()),
                Step::Act(Action::Remove) => {
                    self.presence = Presence::Absent;
                    self.is_gone = true;
                }
                Step::Act(Action::Retire) => self.goal.state = GONE,
                Step::Act(Action::CancelRestart) => {
                    self.run.end.get_or_insert_with(end).again = None;
                }
                Step::Wait { until: Some(at) } => self.now = at,
                Step::Wait { until: None } => return false,
            }
            !self.is_gone
        }

        fn is_restarting(&self) -> bool {
            self.run.end.as_ref().is_some_and(|end| end.again.is_some())
        }

        fn settle(&mut self) {
            for _ in 0..20 {
                if !self.step() {
                    return;
                }
            }
            panic!("never settles: {self:?}");
        }
    }

    fn worlds() -> impl Strategy<Value = World> {
        let state = prop_oneof![Just(GONE), Just(STOPPED), Just(GoalState::Running)];
        let presence = prop_oneof![
            Just(Presence::Absent),
            Just(Presence::Created),
            Just(Presence::Running),
            Just(Presence::Exited)
        ];
        let end = prop::option::of((0..3i32, prop::option::of(0..3i64)));
        (state, 0..3u32, any::<bool>(), presence, 0..3u32, end).prop_map(
            |(state, starts, auto_remove, presence, start, end)| World {
                goal: Goal::new(state, starts.max(start), String::new()),
                auto_remove,
                presence,
                run: Run {
                    start,
                    end: end.map(|(code, again)| End {
                        code,
                        again: again.map(Timestamp),
                        ..End::default()
                    }),
                    ..Run::default()
                },
                now: Timestamp(1),
                is_gone: false,
            },
        )
    }

    proptest! {
        #[test]
        fn whatever_was_interrupted_comes_to_its_goal(mut world in worlds()) {
            let goal = world.goal.state;
            world.settle();
            match goal {
                GoalState::Gone { .. } => prop_assert!(world.is_gone),
                GoalState::Stopped { .. } => {
                    prop_assert!(world.presence == Presence::Absent);
                    prop_assert!(world.is_gone || !world.is_restarting());
                }
                GoalState::Running => {
                    // The container runs, or has exited and is not to be restarted.
                    let over = world.run.end.is_some() || world.is_gone;
                    prop_assert!(world.presence == Presence::Running || over);
                }
            }
        }

        #[test]
        fn a_new_start_runs(mut world in worlds()) {
            prop_assume!(world.goal.state == GoalState::Running);
            // A start is accepted only after the previous run has ended.
            world.presence = Presence::Absent;
            world.goal.starts = world.run.start + 1;
            world.settle();
            prop_assert!(world.presence == Presence::Running);
        }

        #[test]
        fn nothing_is_removed_that_is_to_stay(mut world in worlds()) {
            prop_assume!(world.goal.state != GONE && !world.auto_remove);
            world.settle();
            prop_assert!(!world.is_gone);
        }
    }
}

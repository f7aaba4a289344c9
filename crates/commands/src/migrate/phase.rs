//! The order of a migration's phases, and the states of a project on the Docker host.

use serde::{Deserialize, Serialize};

/// A project without a state still belongs to Docker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    /// Containers may be stopped. They are restarted when the client disappears.
    Stopping,
    /// The cluster has all data, and may have newer data.
    Committed,
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Copies the images, and creates the objects. The services get no tasks.
    Stage,
    LiveCopy,
    Stop,
    FinalCopy,
    /// Fails if a container has run since the stop, so a resumed migration repeats it.
    Commit,
    Start,
    Finish,
}

/// Returns the phases that a project in `state` still needs.
pub(super) fn remaining(state: Option<State>) -> &'static [Phase] {
    use Phase::{Commit, FinalCopy, Finish, LiveCopy, Stage, Start, Stop};
    match state {
        None | Some(State::Stopping) => &[Stage, LiveCopy, Stop, FinalCopy, Commit, Start, Finish],
        Some(State::Committed) => &[Commit, Start, Finish],
        Some(State::Done) => &[],
    }
}

/// Returns whether the Docker host restarts a project that no client is working on.
#[cfg(any(target_os = "linux", test))]
pub(super) fn restarts(state: State) -> bool {
    state == State::Stopping
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Default)]
    struct World {
        state: Option<State>,
        source_is_stopped: bool,
        target_runs: bool,
        source_rows: u32,
        target_rows: u32,
        acknowledged: u32,
    }

    impl World {
        fn write(&mut self) {
            let rows = match (self.source_is_stopped, self.target_runs) {
                (false, true) => panic!("two writers"),
                (false, false) => &mut self.source_rows,
                (true, true) => &mut self.target_rows,
                (true, false) => return,
            };
            assert_eq!(*rows, self.acknowledged);
            *rows += 1;
            self.acknowledged += 1;
        }

        fn recover(&mut self) {
            if self.state.is_some_and(restarts) {
                (self.state, self.source_is_stopped) = (None, false);
            }
            self.write();
        }

        /// Runs the command, and kills it after `halves` half phases.
        fn run(&mut self, halves: usize) {
            self.recover();
            let phases = remaining(self.state).iter();
            for step in phases.flat_map(|&p| [(p, false), (p, true)]).take(halves) {
                match step {
                    (Phase::LiveCopy | Phase::FinalCopy, false) => self.target_rows = 0,
                    (Phase::LiveCopy | Phase::FinalCopy, true) => {
                        self.target_rows = self.source_rows;
                    }
                    (Phase::Stop, false) => self.state = Some(State::Stopping),
                    (Phase::Stop, true) => self.source_is_stopped = true,
                    (Phase::Commit, true) => self.state = Some(State::Committed),
                    (Phase::Start, _) => self.target_runs = true,
                    (Phase::Finish, true) => self.state = Some(State::Done),
                    _ => {}
                }
                self.write();
            }
        }
    }

    proptest! {
        #[test]
        fn no_sequence_of_crashes_loses_a_row(
            crashes in prop::collection::vec((0..15_usize, any::<bool>()), 0..8),
        ) {
            let mut world = World::default();
            for (halves, helper_survives) in crashes {
                world.run(halves);
                if helper_survives {
                    world.recover();
                    let is_committed = matches!(world.state, Some(State::Committed | State::Done));
                    prop_assert_eq!(world.source_is_stopped, is_committed);
                }
            }

            world.run(usize::MAX);
            prop_assert!(world.target_runs && world.target_rows == world.acknowledged);
        }
    }
}

//! Derives the steps from a seed.

use std::{fmt, iter, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Deploy,
    DeployBroken,
    Rollback,
    RollbackWithData,
    Restore,
    RestoreAndUndo,
    SetVariable,
    SetDataDirectory,
    ScaleWeb,
    ScaleToZero,
    ScaleDatabase,
    Restart,
    Rename,
    RenameAndUndo,
    Fork,
    DownAndDeploy,
    DeleteAndRestore,
    StopAndStart,
    List,
    Drain,
    DrainDuringMigration,
    Move,
    Export,
    Backup,
    RestoreWithoutRoute,
    DeployWithEmptyName,
    RestoreBetweenSteps,
    RollbackPastVariable,
    RevertLogins,
    DeletePage,
    DeployCopy,
    ReplaceHostPath,
}

/// The operations that every test run performs once.
pub(super) const REGRESSIONS: &[Operation] = &[
    Operation::DeployWithEmptyName,
    Operation::RestoreBetweenSteps,
    Operation::RollbackPastVariable,
    Operation::RevertLogins,
    Operation::DeletePage,
    Operation::DeployCopy,
    Operation::ReplaceHostPath,
    Operation::RestoreWithoutRoute,
    Operation::DrainDuringMigration,
];

/// Each operation with its weights for the first and for the second user.
const WEIGHTS: &[(Operation, [u32; 2])] = &[
    (Operation::Deploy, [6, 3]),
    (Operation::DeployBroken, [1, 0]),
    (Operation::Rollback, [4, 1]),
    (Operation::RollbackWithData, [2, 0]),
    (Operation::Restore, [2, 0]),
    (Operation::RestoreAndUndo, [1, 0]),
    (Operation::SetVariable, [3, 2]),
    (Operation::SetDataDirectory, [1, 0]),
    (Operation::ScaleWeb, [2, 1]),
    (Operation::ScaleToZero, [1, 0]),
    (Operation::ScaleDatabase, [1, 1]),
    (Operation::Restart, [3, 2]),
    (Operation::Rename, [2, 0]),
    (Operation::RenameAndUndo, [2, 0]),
    (Operation::Fork, [1, 1]),
    (Operation::DownAndDeploy, [1, 0]),
    (Operation::DeleteAndRestore, [1, 0]),
    (Operation::StopAndStart, [3, 0]),
    (Operation::List, [1, 0]),
    (Operation::Drain, [1, 3]),
    (Operation::DrainDuringMigration, [1, 0]),
    (Operation::Move, [3, 3]),
    (Operation::Export, [2, 2]),
    (Operation::Backup, [1, 1]),
    (Operation::DeployWithEmptyName, [1, 0]),
    (Operation::RestoreBetweenSteps, [1, 0]),
    (Operation::RollbackPastVariable, [1, 0]),
    (Operation::RevertLogins, [1, 0]),
    (Operation::DeletePage, [1, 0]),
    (Operation::DeployCopy, [1, 0]),
    (Operation::RestoreWithoutRoute, [1, 0]),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Disturbance {
    SecondUser(Operation),
    CtrlC,
    KillClient,
    KillDaemon(usize),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) operation: Operation,
    pub(super) disturbance: Option<Disturbance>,
    /// The disturbance follows this many lines of progress, which suits machines of any speed.
    pub(super) lines: usize,
    pub(super) delay: Duration,
    /// Selects among volumes, nodes and restore points.
    pub(super) choice: usize,
}

impl Step {
    /// Returns whether the operation or the disturbance is in a comma-separated list.
    pub(super) fn is_among(&self, names: &str) -> bool {
        let text = self.to_string();
        let mut words = text.split([' ', '(', ')']).filter(|word| !word.is_empty());
        words.any(|word| names.split(',').any(|name| name == word))
    }

    /// Returns the step's subcommands of `shoal project` that release 0.5.0 lacks.
    pub(super) fn new_commands(&self) -> impl Iterator<Item = &'static str> {
        let names: &[&str] = match self.operation {
            Operation::StopAndStart => &["stop", "start"],
            Operation::List => &["ls"],
            _ => &[],
        };
        names.iter().copied()
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.operation)?;
        self.disturbance.map_or(Ok(()), |disturbance| {
            write!(
                f,
                " with {disturbance:?} {:?} after line {}",
                self.delay, self.lines
            )
        })
    }
}

pub(super) fn generate(seed: u64) -> impl Iterator<Item = Step> {
    let mut rng = StdRng::seed_from_u64(seed);
    iter::repeat_with(move || {
        let [operation, second] = [0, 1].map(|user| {
            WEIGHTS
                .choose_weighted(&mut rng, |row| row.1[user])
                .unwrap()
                .0
        });
        let disturbance = match rng.random_range(0..20) {
            0..5 => Some(Disturbance::SecondUser(second)),
            5..8 => Some(Disturbance::CtrlC),
            8..10 => Some(Disturbance::KillClient),
            10 => Some(Disturbance::KillDaemon(rng.random_range(0..3))),
            _ => None,
        };
        let most_lines = match operation {
            Operation::Rename | Operation::RenameAndUndo => 5,
            Operation::Deploy | Operation::DeployBroken => 4,
            Operation::Export | Operation::List | Operation::Drain => 0,
            _ => 2,
        };

        Step {
            operation,
            disturbance,
            lines: rng.random_range(0..=most_lines),
            delay: Duration::from_millis(1 << rng.random_range(0..8)),
            choice: rng.random_range(0..5040),
        }
    })
}

//! Turns what a rehearsal has found into its verdict and its text. This module does no IO.

use std::time::Duration;

use shoal_api_types::wire::{DeploymentOutcome, MigrationOutput};
use shoal_types::behavior::ROLLBACK_FAILURES;

/// The number of lines of a service's output that a failure shows.
const SHOWN_LINES: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Copy,
    Current,
    Migration,
    New,
    Check,
    Rollback,
    /// The old version's check, after the rollback.
    OldCheck,
    /// The new version's check in its place. It may need a feature that the old version lacks.
    BorrowedCheck,
}

impl Phase {
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Copy => "Rehearsal",
            Self::Current => "Current version on the copy",
            Self::Migration | Self::New => "New version on the copy",
            Self::Check => "Check on the copy",
            Self::Rollback | Self::OldCheck | Self::BorrowedCheck => "Rollback on the copy",
        }
    }
}

/// Why a phase has not succeeded.
#[derive(Debug)]
pub(crate) struct Setback {
    pub phase: Phase,
    /// A task has failed, while the fork and its nodes were in order.
    pub is_conclusive: bool,
    /// A node or the leader did not answer, so an automatic update tries again.
    pub is_transient: bool,
    pub cause: String,
    pub output: String,
}

impl Setback {
    pub(crate) fn inconclusive(phase: Phase, cause: String) -> Self {
        Self {
            phase,
            is_conclusive: false,
            is_transient: false,
            cause,
            output: String::new(),
        }
    }

    pub(crate) fn outcome(&self) -> DeploymentOutcome {
        match self.phase {
            Phase::Migration | Phase::New | Phase::Check if self.is_conclusive => {
                DeploymentOutcome::RehearsalFailed
            }
            _ => DeploymentOutcome::RehearsalInconclusive,
        }
    }

    pub(crate) fn headline(&self) -> String {
        let result = match (self.phase, self.is_conclusive) {
            (Phase::Copy, _) | (_, false) => "inconclusive",
            (Phase::Current, true) => "failed, so the rehearsal is inconclusive",
            (Phase::Migration, true) => "migration failed",
            (Phase::New | Phase::Check, true) => "failed",
            (Phase::Rollback, true) => ROLLBACK_FAILURES[0],
            (Phase::OldCheck, true) => ROLLBACK_FAILURES[1],
            (Phase::BorrowedCheck, true) => {
                "the old version fails the new version's check, and has none of its own"
            }
        };
        format!("{}: {result}", self.phase.label())
    }

    pub(crate) fn text(&self) -> String {
        let output = self
            .output
            .lines()
            .skip(self.output.lines().count().saturating_sub(SHOWN_LINES));

        let mut lines = vec![self.headline()];
        lines.extend(output.map(|line| format!("  | {line:.500}")));
        lines.extend(self.cause.lines().map(|line| format!("  {line}")));
        lines.join("\n")
    }
}

/// What a rehearsal has found that the new version has passed.
pub(crate) struct Findings {
    /// The sentences about the duration and the rollback.
    pub summary: String,
    pub migrations: Vec<MigrationOutput>,
}

/// A server that migrates at its start has no separate `migration`.
pub(crate) fn timing(migration: Option<Duration>, update: Duration) -> String {
    let update = update.as_secs_f64();
    match migration.map(|time| time.as_secs_f64()) {
        Some(time) => {
            format!("The migration took {time:.1} s, and the whole update {update:.1} s.")
        }
        None => format!("The update took {update:.1} s."),
    }
}

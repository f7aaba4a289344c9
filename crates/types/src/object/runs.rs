//! The runs of a scheduled job.

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The progress of a job's schedule, and its recent runs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// No run starts for this time or an earlier one. It only moves forward, so no time runs twice.
    pub handled_until: Timestamp,
    /// The number of the newest run; 0 before the first.
    pub last: u64,
    /// The newest scheduled time that did not start a run.
    pub skipped: Option<Timestamp>,
    /// Oldest first. Only the newest run can be active.
    pub history: Vec<Run>,
}

/// One execution of a scheduled job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub number: u64,
    /// The scheduled time; `None` if a user started the run.
    pub due: Option<Timestamp>,
    pub started_at: Timestamp,
    /// `None` while the run is active.
    pub ended: Option<(Timestamp, RunOutcome)>,
}

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunOutcome {
    Succeeded,
    Failed,
    TimedOut,
    Replaced,
    /// The job has no replicas, or no node matches a global job.
    Empty,
}

/// A change of a job's [`Runs`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunStep {
    /// Starts a run, and replaces the active one if the schedule allows it.
    Start { number: u64, due: Option<Timestamp> },
    /// Records that a scheduled time starts no run.
    Skip { due: Timestamp },
    /// Ignored unless the run is active.
    End { number: u64, outcome: RunOutcome },
}

impl Runs {
    /// The number of successful runs that the history keeps, and also the number of unsuccessful ones.
    const KEPT: usize = 3;

    pub fn active(&self) -> Option<&Run> {
        self.history.last().filter(|run| run.ended.is_none())
    }

    /// Ends the active run, if there is one, and removes old runs from the history.
    pub fn end(&mut self, now: Timestamp, outcome: RunOutcome) {
        let Some(run) = self.history.last_mut().filter(|run| run.ended.is_none()) else {
            return;
        };
        run.ended = Some((now, outcome));
        let succeeded = run.has_succeeded();
        let is_alike = |run: &Run| run.has_succeeded() == succeeded;
        if self.history.iter().filter(|run| is_alike(run)).count() > Self::KEPT
            && let Some(oldest) = self.history.iter().position(is_alike)
        {
            self.history.remove(oldest);
        }
    }
}

impl Run {
    fn has_succeeded(&self) -> bool {
        matches!(self.ended, Some((_, RunOutcome::Succeeded)))
    }
}

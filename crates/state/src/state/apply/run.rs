//! Changes of the runs of scheduled jobs.
//!
//! A scheduled run starts only for a time after the last one that was handled. A change of leader
//! or a jump of its clock therefore cannot repeat a run.

use shoal_types::{
    ServiceId, Timestamp,
    object::{Run, RunOutcome, RunStep, Runs, Service},
    spec::{Overlap, Schedule},
};

use super::transaction::Transaction;
use crate::Rejection;

/// Returns the runs of service `id` after `step`.
pub(super) fn after_step(
    tx: &Transaction<'_>,
    id: ServiceId,
    step: RunStep,
) -> Result<Runs, Rejection> {
    let service = tx.existing_service(id)?;
    let name = service.spec.name.clone();
    let Some(schedule) = &service.spec.extensions.schedule else {
        return Err(Rejection::NotScheduled { name });
    };
    let mut runs = service.extensions.runs.clone();
    let active = runs.active().map(|run| run.number);
    match step {
        RunStep::Start { number, due } => {
            if number != runs.last + 1 || due.is_some_and(|due| due <= runs.handled_until) {
                return Err(Rejection::RunOutdated { name });
            }
            if let (Some(number), Overlap::Skip) = (active, schedule.overlap) {
                return Err(Rejection::RunActive { name, number });
            }
            runs.end(tx.now(), RunOutcome::Replaced);
            runs.last = number;
            runs.handled_until = due.unwrap_or(runs.handled_until);
            runs.history.push(Run {
                number,
                due,
                started_at: tx.now(),
                ended: None,
            });
        }
        RunStep::Skip { due } if due > runs.handled_until => {
            runs.handled_until = due;
            runs.skipped = Some(due);
        }
        RunStep::End { number, outcome } if active == Some(number) => runs.end(tx.now(), outcome),
        RunStep::Skip { .. } | RunStep::End { .. } => {}
    }
    Ok(runs)
}

/// Adjusts the runs of `service` to its new spec. New times apply only from `now`, so deploying a job starts no run.
pub(super) fn follow_spec(service: &mut Service, before: Option<&Schedule>, now: Timestamp) {
    let runs = &mut service.extensions.runs;
    let Some(after) = &service.spec.extensions.schedule else {
        runs.history.clear();
        return;
    };
    if before.is_none_or(|before| before.times != after.times || before.zone != after.zone) {
        runs.handled_until = runs.handled_until.max(now);
    }
}

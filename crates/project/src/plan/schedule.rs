//! Interprets the state of a scheduled job.

use shoal_api_types::wire::{RunState, ScheduleStatus, Service};

use super::convergence::Status;

pub fn status(service: &Service) -> Option<&ScheduleStatus> {
    service.job_status.as_ref()?.schedule.as_ref()
}

/// Returns the progress of run `number`.
pub(crate) fn run_status(service: &Service, number: u64) -> Status {
    let mut runs = status(service).into_iter().flat_map(|status| &status.runs);
    let Some(run) = runs.find(|run| run.number == number) else {
        return Status::Failed(format!("run {number} is no longer in the job's history"));
    };
    match &run.state {
        RunState::Running => Status::InProgress,
        RunState::Succeeded => Status::Done(format!("run {number} succeeded")),
        RunState::Failed => Status::Aborted(format!("run {number} failed")),
        other => Status::Failed(format!("run {number} did not complete: {other}")),
    }
}

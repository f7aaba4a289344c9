//! One-off commands: hidden jobs with the settings of a service.
//!
//! `spec` derives the job. Its node starts the task when a client attaches, and stops it when that
//! client disconnects. `cleanup` then removes the job.

pub(crate) mod cleanup;
mod spec;
#[cfg(test)]
mod tests;

use shoal_raft_store::State;
use shoal_types::{ServiceId, object::Service};

pub(crate) use self::spec::is_lasting;
pub use self::spec::{OneOffCommand, one_off_job, undeployed_job};

/// Returns the one-off jobs of a service.
pub(crate) fn jobs_of(state: &State, service: ServiceId) -> impl Iterator<Item = &Service> {
    state.services().map(|job| &**job).filter(move |job| {
        let mark = job.spec.task.extensions.one_off.as_ref();
        mark.is_some_and(|mark| mark.service == service)
    })
}

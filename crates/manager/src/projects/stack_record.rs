//! Reads and changes a temporary project: one that is a fork, expires, or is being removed.

use std::sync::Arc;

use shoal_raft_store::{Change, State};
use shoal_types::object::{Expiry, Fork, Project, StackRemoval, project::ProjectState};

use crate::ControlError;
pub use crate::volumes::nodes::is_lost as is_down;

/// The maximum number of temporary projects that tokens and deployments can cause.
const MAX_RECORDS: usize = 1000;

/// Returns whether the origin, expiry and removal were written since the managers were last restored.
pub fn is_current(state: &State, project: &Project) -> bool {
    project.body.epoch == epoch(state)
}

pub(super) fn epoch(state: &State) -> Option<u16> {
    state.cluster().map(|cluster| cluster.epoch)
}

/// Returns the project of `stack` if it is temporary.
pub(super) fn record<'a>(state: &'a State, stack: &str) -> Option<&'a Project> {
    let project = state.project(stack).filter(|own| own.body.is_temporary());
    project.map(AsRef::as_ref)
}

pub fn temporary(state: &State) -> impl Iterator<Item = &Arc<Project>> {
    state.projects().filter(|own| own.body.is_temporary())
}

pub(super) fn check_room(state: &State, stack: &str) -> Result<(), ControlError> {
    if record(state, stack).is_some() || temporary(state).count() < MAX_RECORDS {
        return Ok(());
    }
    Err(ControlError::precondition(format!(
        "{MAX_RECORDS} stacks expire or were just removed, which is the limit: remove some, and wait ten minutes"
    )))
}

pub(super) fn update(
    state: &State,
    stack: &str,
    edit: impl FnOnce(&mut ProjectState),
) -> Vec<Change> {
    Vec::from_iter(state.edit_project(stack, edit))
}

/// Makes `stack` a permanent project.
pub(super) fn forget(state: &State, stack: &str) -> Vec<Change> {
    update(state, stack, |own| {
        (own.origin, own.expiry, own.removal) = (None, None, None);
    })
}

/// Starts the countdown of `stack` again, and ends an earlier removal.
pub(super) fn set_expiry(
    state: &State,
    stack: &str,
    expiry: Expiry,
    origin: Option<&Fork>,
) -> Vec<Change> {
    update(state, stack, |own| {
        own.origin = origin.cloned().map(Box::new);
        (own.expiry, own.removal, own.epoch) = (Some(Box::new(expiry)), None, epoch(state));
    })
}

pub(super) fn expires(state: &State, stack: &str) -> bool {
    record(state, stack)
        .is_some_and(|stored| stored.body.expiry.is_some() && is_current(state, stored))
}

pub(super) fn in_progress<'a>(
    state: &'a State,
    stack: &str,
) -> Option<(&'a Project, &'a StackRemoval)> {
    let stored = record(state, stack).filter(|stored| is_current(state, stored))?;
    let removal = stored.body.removal.as_deref()?;
    let is_deployed_again =
        !removal.has_services && state.services_in_stack(stack).next().is_some();
    (!removal.is_finished && !is_deployed_again).then_some((stored, removal))
}

//! A restore point that has been read, with the objects that go with its data.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::object::{Point, SavedProject};

use super::project;
use crate::ControlError;

/// Everything that a restore needs of its point.
pub(super) struct Loaded {
    pub(super) point: Point,
    pub(super) project: SavedProject,
    pub(super) backup: Option<State>,
    /// See [`Start::copy`](super::restore::Start::copy).
    pub(super) copy: Option<BTreeMap<String, String>>,
}

/// Returns the objects for a restore that replaces only the volumes of `point`.
pub(super) fn current_objects(
    state: &State,
    stack: &str,
    point: &Point,
) -> Result<SavedProject, ControlError> {
    let current = project::save(state, stack, point.volumes.keys());
    if current.services.is_empty() {
        return Err(ControlError::precondition(format!(
            "project {stack} has no services to keep: deploy it first, or restore the whole project"
        )));
    }
    Ok(current)
}

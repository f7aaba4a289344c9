//! A copy of the state with the changes that a planning pass has decided so far.

use rand::{Rng, RngExt};
use shoal_raft_store::{Change, Command, ObjectChange, Rejection, State};
use shoal_types::{TaskId, Timestamp, Version, object::Task};

/// Each change is applied at once, so later decisions of the pass see it, and a change that the state rejects is never
/// proposed.
pub(crate) struct Draft {
    pub(crate) state: State,
    pub(crate) now: Timestamp,
    changes: Vec<Change>,
}

impl Draft {
    pub(crate) fn new(state: State, now: Timestamp) -> Self {
        Self {
            state,
            now,
            changes: Vec::new(),
        }
    }

    /// Adds `change`, and returns the changed objects.
    pub(crate) fn push(&mut self, change: Change) -> Result<Vec<ObjectChange>, Rejection> {
        let mut command = Command {
            at: self.now,
            changes: vec![change],
        };
        let next = Version(self.state.version().0 + 1);
        let version = if self.changes.is_empty() {
            next
        } else {
            self.state.version()
        };
        let (_applied, changed) = self.state.apply(version, &command)?;
        // Keep changes that have no effect out of the log.
        if !changed.is_empty() {
            self.changes.append(&mut command.changes);
        }
        Ok(changed)
    }

    /// Adds the creation of `task`. The task is checked but not inserted, so later decisions must not depend on it, and
    /// no two such tasks may have the same address.
    pub(crate) fn create(&mut self, task: Box<Task>) -> Result<(), Rejection> {
        self.state.accepts(&task)?;
        self.changes.push(Change::CreateTask(task));
        Ok(())
    }

    pub(crate) fn new_task_id(&self, rng: &mut impl Rng) -> TaskId {
        TaskId::generate(self.state.version(), || rng.random())
    }

    pub(crate) fn len(&self) -> usize {
        self.changes.len()
    }

    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.changes
    }
}

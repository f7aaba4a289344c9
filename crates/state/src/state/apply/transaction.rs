//! A command in progress, with the changes that are needed to undo it.

use std::collections::BTreeSet;

use shoal_types::{Timestamp, object::Meta};

use crate::{ObjectChange, State};

/// The state while one command is applied. It can be read through `Deref`, and changed only through [`Self::set`].
#[derive(derive_more::Deref)]
pub(super) struct Transaction<'a> {
    #[deref(forward)]
    state: &'a mut State,
    changes: Vec<ObjectChange>,
    started_at: Timestamp,
    pub(super) edited_projects: BTreeSet<String>,
}

impl<'a> Transaction<'a> {
    /// Starts a command. `state` already has the command's version and time.
    pub(super) fn new(state: &'a mut State, capacity: usize) -> Self {
        let changes = Vec::with_capacity(capacity);
        let started_at = state.clock;
        Self {
            state,
            changes,
            started_at,
            edited_projects: BTreeSet::new(),
        }
    }

    pub(super) fn set(&mut self, change: ObjectChange) {
        self.state.set(&change);
        self.changes.push(change);
    }

    pub(super) fn commit(self) -> Vec<ObjectChange> {
        self.changes
    }

    pub(super) fn roll_back(self) {
        self.state.clock = self.started_at;
        for change in self.changes.into_iter().rev() {
            self.state.set(&change.inverse());
        }
    }

    pub(super) fn set_clock(&mut self, now: Timestamp) {
        self.state.clock = now;
    }

    /// Returns the time of the command.
    pub(super) fn now(&self) -> Timestamp {
        self.state.clock
    }

    /// Returns the metadata of an object that this command creates.
    pub(super) fn created(&self) -> Meta {
        Meta {
            version: self.state.version,
            created_at: self.now(),
            updated_at: self.now(),
        }
    }

    /// Returns the metadata of an object that this command updates.
    pub(super) fn updated(&self, before: &Meta) -> Meta {
        Meta {
            created_at: before.created_at,
            ..self.created()
        }
    }

    /// Like [`Self::updated`], but keeps the version unless the spec changed, so that a status change does not make a
    /// user's update fail.
    pub(super) fn updated_if(&self, spec_changed: bool, before: &Meta) -> Meta {
        let mut meta = self.updated(before);
        if !spec_changed {
            meta.version = before.version;
        }
        meta
    }
}

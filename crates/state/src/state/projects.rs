//! Queries about projects, and the changes that edit them.

use std::sync::Arc;

use shoal_types::{
    Version,
    object::{
        Project, Service,
        project::{Hold, Members, ProjectState},
    },
};

use super::{State, migrate};
use crate::Change;

impl State {
    /// Returns the project of the stack `name`, or `None` if none of its fields is set.
    pub fn project(&self, name: &str) -> Option<&Arc<Project>> {
        self.projects.get(&name.to_owned())
    }

    /// Returns the projects that have any field set, by name.
    pub fn projects(&self) -> impl Iterator<Item = &Arc<Project>> {
        self.projects.values()
    }

    /// Returns the change that stores the result of `edit`, unless that changes nothing.
    ///
    /// The change has only the edited fields. One command may therefore combine edits of different
    /// fields that were computed from the same state.
    pub fn edit_project(&self, name: &str, edit: impl FnOnce(&mut ProjectState)) -> Option<Change> {
        let empty = ProjectState::default();
        let before = self.project(name).map_or(&empty, |own| &own.body);
        let mut after = before.clone();
        edit(&mut after);

        let fields = after.changes_since(before);
        (!fields.is_empty()).then(|| Change::EditProject {
            name: name.to_owned(),
            version: self.project_version(name),
            fields,
        })
    }

    /// Returns a change that only rejects its command if the project has changed since this state.
    pub fn keep_project(&self, name: &str) -> Change {
        Change::EditProject {
            name: name.to_owned(),
            version: self.project_version(name),
            fields: Vec::new(),
        }
    }

    /// Ignores the hold. It changes as a side effect of other changes, such as the removal of a
    /// service, which must not invalidate an edit in the same command.
    pub(super) fn project_version(&self, name: &str) -> Version {
        let project = self.project(name).filter(|own| !own.body.has_only_hold());
        project.map_or(Version(0), |own| own.meta.version)
    }

    pub fn hold_of(&self, stack: &str) -> Option<Hold> {
        let stored = self.project(stack).and_then(|own| own.body.hold.as_deref());
        stored.cloned().or_else(|| migrate::hold_of(self, stack))
    }

    /// Counts the services of `stack`, or none unless it has `hold`.
    pub fn members_under(&self, hold: &Hold, stack: &str) -> Members {
        let mut members = Members::default();
        if self.hold_of(stack).as_ref() != Some(hold) {
            return members;
        }

        for service in self.services_in_stack(stack) {
            if !service.spec.is_one_off() {
                members.count += 1;
                members.held += usize::from(service.extensions.held.is_some());
                members.active += usize::from(self.is_active(service));
            }
        }
        members
    }

    fn is_active(&self, service: &Service) -> bool {
        if service.is_held() {
            return false;
        }
        if service.spec.mode.is_job() {
            return service.spec.extensions.schedule.is_some();
        }
        let mut tasks = self.tasks_of(service.id);
        service.extensions.asleep || tasks.any(|task| !task.status.state.is_terminal())
    }
}

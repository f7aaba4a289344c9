//! Queries about forks.

use std::collections::BTreeMap;

use shoal_types::{
    object::{Fork, ForkPhase, Project},
    spec::stack_of,
};

use super::State;

impl State {
    /// Returns what `stack` was copied from, if it is a fork. That includes a fork that is being
    /// created or removed, and one from before a restore of the managers.
    pub fn fork_of(&self, stack: &str) -> Option<&Fork> {
        existing(self.project(stack)?)
    }

    /// Returns the fork that an object with these labels belongs to.
    pub fn fork_in(&self, labels: &BTreeMap<String, String>) -> Option<&Fork> {
        self.fork_of(stack_of(labels)?)
    }

    /// Returns all forks with their names.
    pub fn forks(&self) -> impl Iterator<Item = (&str, &Fork)> {
        self.projects()
            .filter_map(|project| Some((project.name.as_str(), existing(project)?)))
    }
}

fn existing(project: &Project) -> Option<&Fork> {
    let fork = project.body.origin.as_deref();
    fork.filter(|fork| fork.phase != ForkPhase::Removed)
}

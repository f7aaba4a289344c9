//! Identifies what answers a service's requests, so that the errors of one version are not held
//! against the next.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    object::{LeaseId, Service, kind},
    spec::stack_of,
};

/// The newest deployment of each stack, and the one in progress. They are part of a release,
/// because a routed service may only pass its requests on to the service that was changed.
pub(crate) struct Releases<'a> {
    state: &'a State,
    stacks: BTreeMap<&'a str, (u64, Option<LeaseId>)>,
}

impl<'a> Releases<'a> {
    pub(crate) fn new(state: &'a State) -> Self {
        let mut stacks = BTreeMap::<&str, (u64, Option<LeaseId>)>::new();
        for record in state.list::<kind::Deployment>() {
            let entry = stacks
                .entry(stack_of(&record.labels).unwrap_or_default())
                .or_default();
            entry.0 = entry.0.max(record.body.number);
        }
        for lease in state
            .list::<kind::Lease>()
            .filter(|lease| lease.is_partial())
        {
            stacks.entry(&lease.name).or_default().1 = Some(lease.id);
        }
        Self { state, stacks }
    }

    /// Returns a number that changes when a rollout starts or ends, but not with more replicas.
    pub(crate) fn of(&self, service: &Service) -> u64 {
        let serving = || {
            let tasks = self.state.tasks_of(service.id);
            tasks.filter(|task| task.desired.wants_run() && task.status.state == TaskState::Running)
        };
        let tasks = serving()
            .min_by_key(|task| task.spec_version)
            .map(|oldest| {
                let is_mixed = serving().any(|task| {
                    task.spec_version != oldest.spec_version && task.spec != oldest.spec
                });
                (oldest.spec_version.0, is_mixed)
            });
        let stack = stack_of(&service.spec.labels).and_then(|stack| self.stacks.get(stack));

        let mut hasher = DefaultHasher::new();
        (tasks, stack).hash(&mut hasher);
        hasher.finish()
    }
}

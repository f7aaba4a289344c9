//! Scheduled jobs, and the check that a job runs at most once per scheduled time.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use rand::{RngExt, rngs::StdRng};
use shoal_raft_store::ObjectChange;
use shoal_types::{
    ServiceId, Timestamp,
    object::{Service, Task, TaskSlot},
    spec::{Overlap, RestartCondition, Schedule, ServiceMode, ServiceSpec, Times},
};

/// Makes `spec` a job that is due every few seconds.
pub(super) fn schedule(spec: &mut ServiceSpec, rng: &mut StdRng) {
    spec.mode = if rng.random_ratio(1, 5) {
        ServiceMode::GlobalJob
    } else {
        ServiceMode::ReplicatedJob {
            max_concurrent: 1,
            total_completions: rng.random_range(1..=2),
        }
    };
    "quits".clone_into(&mut spec.task.container.image);
    spec.task.restart.condition = RestartCondition::None;
    spec.extensions.schedule = Some(Schedule {
        overlap: if rng.random() {
            Overlap::Skip
        } else {
            Overlap::Replace
        },
        late: Duration::from_secs(rng.random_range(1..5)),
        timeout: Some(Duration::from_secs(rng.random_range(2..5))),
        ..Schedule::new(Times::Every(rng.random_range(3..7)))
    });
}

/// Records the runs and their tasks, independently of the state's own bookkeeping.
#[derive(Debug, Default)]
pub(crate) struct RunWitness {
    /// The latest scheduled run of each job: its number and its due time.
    newest: BTreeMap<ServiceId, (u64, Timestamp)>,
    /// The slots of each run that have been assigned a task.
    assigned: BTreeSet<(ServiceId, u64, TaskSlot)>,
}

impl RunWitness {
    /// Returns a description of the violation, if `change` repeats or invents a run.
    pub(crate) fn check(&mut self, change: &ObjectChange) -> Option<String> {
        match change {
            ObjectChange::Service { after, .. } => self.check_run(after.as_deref()?),
            ObjectChange::Task { before, after } => {
                let was_assigned = before.as_ref().is_some_and(|task| task.node.is_some());
                self.check_task(after.as_deref().filter(|_| !was_assigned)?)
            }
            _other => None,
        }
    }

    fn check_run(&mut self, service: &Service) -> Option<String> {
        let run = service.extensions.runs.history.last()?;
        let (number, due) = (run.number, run.due?);
        let before = self.newest.insert(service.id, (number, due));
        let (last, last_due) = before.unwrap_or((0, service.meta.created_at));
        let is_in_order = number == last || (last_due < due && due <= run.started_at);
        let name = &service.spec.name;
        (!is_in_order).then(|| format!("{run:?} of {name} follows {before:?}"))
    }

    /// Checks that each slot of a run gets at most one task. The simulated jobs never restart
    /// tasks, so a second one is a duplicate.
    fn check_task(&mut self, task: &Task) -> Option<String> {
        let run = task.extensions.run;
        let is_repeated = run != 0
            && task.node.is_some()
            && !self.assigned.insert((task.service, run, task.slot.clone()));
        is_repeated.then(|| format!("{} repeats a slot of run {run}", task.name()))
    }
}

//! The recent failures of tasks. The state keeps only a few tasks per slot, and possibly none.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    ServiceId, TaskId, Timestamp,
    object::{Task, TaskSlot},
};

/// How long a failure is counted.
pub(super) const WINDOW: Duration = Duration::from_mins(10);
/// The maximum number of failures that are counted per slot.
const MAX_PER_SLOT: usize = 200;

/// The failures of one slot with one task spec.
#[derive(Debug)]
pub(super) struct SlotFailures {
    /// Oldest first.
    pub(super) times: VecDeque<Timestamp>,
    pub(super) newest: Arc<Task>,
}

#[derive(Debug, Default)]
pub(super) struct Failures {
    slots: BTreeMap<ServiceId, BTreeMap<TaskSlot, SlotFailures>>,
    /// For running tasks, the reported number of OOM kills, and when it last grew.
    oom_kills: BTreeMap<TaskId, (u64, Timestamp)>,
}

impl Failures {
    /// Starts with the failed tasks that the state still has.
    pub(super) fn new(state: &State) -> Self {
        let failed = state.tasks().filter(|task| task.status.has_failed());
        let mut failed: Vec<&Arc<Task>> = failed.collect();
        failed.sort_by_key(|task| task.meta.updated_at);
        let mut failures = Self::default();
        for task in failed {
            failures.record(task);
        }
        failures
    }

    pub(super) fn record(&mut self, task: &Arc<Task>) {
        let slots = self.slots.entry(task.service).or_default();
        let slot = slots
            .entry(task.slot.clone())
            .or_insert_with(|| SlotFailures {
                times: VecDeque::new(),
                newest: task.clone(),
            });
        if slot.newest.spec != task.spec {
            slot.times.clear();
        }
        if slot.times.len() == MAX_PER_SLOT {
            slot.times.pop_front();
        }
        slot.times.push_back(task.meta.updated_at);
        slot.newest = task.clone();
    }

    /// Drops old failures, and those of removed services and tasks.
    pub(super) fn expire(&mut self, state: &State, now: Timestamp) {
        self.slots.retain(|service, slots| {
            slots.retain(|_, slot| {
                slot.times.retain(|at| now < at.after(WINDOW));
                !slot.times.is_empty()
            });
            !slots.is_empty() && state.service(service).is_some()
        });
        self.oom_kills.retain(|task, _| state.task(task).is_some());
    }

    pub(super) fn of(&self, service: ServiceId) -> impl Iterator<Item = &SlotFailures> {
        let slots = self.slots.get(&service).into_iter();
        slots.flat_map(BTreeMap::values)
    }

    /// Records that the kernel has killed `count` processes of `task` so far. Returns when that number last grew.
    pub(super) fn note_oom_kills(&mut self, task: TaskId, count: u64, now: Timestamp) -> Timestamp {
        let noted = self.oom_kills.entry(task).or_insert((count, now));
        if count > noted.0 {
            *noted = (count, now);
        }
        noted.1
    }
}

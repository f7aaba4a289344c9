//! Holds the assigned tasks that have no worker, and reports their statuses.
//!
//! Only a new assignment set costs time for each of them. A pass costs time for each worker.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_types::{
    Desired, ServiceId, TaskId, TaskState, TaskStatus, Timestamp,
    capacity::Capacity,
    object::{Task, TaskSlot},
    wire::Assignments,
};
use tokio::time::Instant;

use super::{
    Demand, FEW, Wait, decide,
    size::{Evidence, GROWTH, Measurement, SAMPLE, estimate},
};
use crate::outbox::Outbox;

/// A task that takes longer to start waits for something. A shorter wait is not reported.
const SLOW_START: Duration = Duration::from_secs(2);
/// How often the node is measured while a task waits for others to grow.
const GROWTH_INTERVAL: Duration = Duration::from_millis(250);
/// The most waiting tasks that report their reason, because the managers store each status.
const MAX_EXPLAINED: usize = 1000;

/// The IDs of the containers that an earlier agent has left.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    pub(crate) containers: BTreeSet<String>,
    /// Those of which only a log or a layer remains, as after a reboot.
    pub(crate) remains: BTreeSet<String>,
}

/// A task that has a worker.
#[derive(Debug, Clone)]
pub(crate) struct Occupant {
    pub(crate) task: Arc<Task>,
    pub(crate) status: TaskStatus,
    /// The age of its worker.
    pub(crate) age: Duration,
    /// How long the worker has seen its program run.
    pub(crate) running_for: Option<Duration>,
}

/// The place of a task in its line.
type Key = (TaskSlot, TaskId);

/// The waiting tasks of one service.
struct Line {
    tasks: BTreeMap<Key, Arc<Task>>,
    wait: Option<Wait>,
    since: Instant,
}

/// The last status that was reported for a task without a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Told {
    Turn,
    NoRoom(Wait),
    Ended,
}

pub(crate) struct Queue {
    capacity: Capacity,
    leftovers: Leftovers,
    outbox: Arc<Outbox>,
    set: Arc<Assignments>,
    /// The tasks that have a worker or must get one, and then the `offered` ones.
    admitted: Vec<Arc<Task>>,
    /// The number of tasks that the last decision admitted.
    offered: usize,
    lines: BTreeMap<ServiceId, Line>,
    /// The tasks that were told to stop before they had a worker.
    stopped: Vec<Arc<Task>>,
    has_reported_stops: bool,
    told: BTreeMap<TaskId, Told>,
    retry: Option<Duration>,
}

impl Queue {
    pub(crate) fn new(capacity: Capacity, leftovers: Leftovers, outbox: Arc<Outbox>) -> Self {
        Self {
            capacity,
            leftovers,
            outbox,
            set: Arc::default(),
            admitted: Vec::new(),
            offered: 0,
            lines: BTreeMap::new(),
            stopped: Vec::new(),
            has_reported_stops: true,
            told: BTreeMap::new(),
            retry: None,
        }
    }

    /// Returns the tasks that have a worker or may get one, with the new ones in their order.
    pub(crate) fn admitted(&self) -> &[Arc<Task>] {
        &self.admitted
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    /// Returns the delay after which a task may be admitted even if no worker changes.
    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.retry
    }

    /// Begins a pass. A task that the last one admitted but did not start waits again.
    pub(crate) fn follow(&mut self, set: &Arc<Assignments>, has_worker: impl Fn(&TaskId) -> bool) {
        let offered = std::mem::take(&mut self.offered);
        if Arc::ptr_eq(&self.set, set) {
            for task in self.admitted.split_off(self.admitted.len() - offered) {
                if has_worker(&task.id) {
                    self.admitted.push(task);
                } else {
                    self.enqueue(task);
                }
            }
        } else {
            self.sort(set, has_worker);
        }

        self.lines.retain(|_, line| !line.tasks.is_empty());
        self.retry = None;
    }

    fn sort(&mut self, set: &Arc<Assignments>, has_worker: impl Fn(&TaskId) -> bool) {
        let mut told = std::mem::take(&mut self.told);
        (self.set, self.has_reported_stops) = (set.clone(), false);
        self.admitted.clear();
        self.stopped.clear();
        self.lines.values_mut().for_each(|line| line.tasks.clear());

        // A worker also cleans up after a crash, so it is saved only where the number matters.
        let is_crowded = set.tasks.len() as u64 > self.capacity.tasks;
        for task in &set.tasks {
            let last = told.remove(&task.id);
            if self.capacity.tasks == 0 || has_worker(&task.id) {
                self.admitted.push(task.clone());
                continue;
            }
            self.told.extend(last.map(|last| (task.id, last)));

            let (id, state) = (task.id.container(), task.status.state);
            let exists = self.leftovers.containers.contains(id.as_str());
            let should_run = task.desired.wants_run() && !state.is_terminal();
            if exists || (should_run && state >= TaskState::Starting) {
                self.admitted.push(task.clone());
            } else if should_run {
                self.enqueue(task.clone());
            } else if is_crowded && !self.leftovers.remains.contains(id.as_str()) {
                self.stopped.push(task.clone());
            } else {
                self.admitted.push(task.clone());
            }
        }

        for unassigned in told.keys() {
            self.outbox.forget(unassigned);
        }
    }

    fn enqueue(&mut self, task: Arc<Task>) {
        let line = self.lines.entry(task.service).or_insert_with(|| Line {
            tasks: BTreeMap::new(),
            wait: None,
            since: Instant::now(),
        });
        line.tasks.insert((task.slot.clone(), task.id), task);
    }

    /// Returns the tasks whose usage [`Self::admit`] needs, or `None` if it needs no measurement.
    pub(crate) fn to_measure(&self, occupants: &[Occupant]) -> Option<Vec<TaskId>> {
        let services = self.services(occupants);
        let large = services.iter().filter(|service| service.is_large());
        large.clone().find(|service| service.line.is_some())?;

        let tasks = large.flat_map(|service| {
            let running = service.running().into_iter().enumerate();
            running.filter(|(rank, own)| *rank < SAMPLE || own.running_for < Some(GROWTH))
        });
        Some(tasks.map(|(_, own)| own.task.id).collect())
    }

    /// Admits the tasks that fit.
    pub(crate) fn admit(&mut self, occupants: &[Occupant], measured: &Measurement) {
        let services = self.services(occupants);
        let ids: Vec<ServiceId> = services.iter().map(|service| service.id).collect();
        let (demands, successors): (Vec<_>, Vec<_>) =
            services.iter().map(|own| own.demand(measured)).unzip();
        let is_growing = demands.iter().any(|demand| demand.growing > 0);
        let decision = decide(self.capacity, measured.spare(), demands);

        let mut successors: Vec<_> = successors.into_iter().map(Vec::into_iter).collect();
        for index in decision.admitted {
            let task =
                self.lines
                    .get_mut(&ids[index])
                    .and_then(|line| match successors[index].next() {
                        Some(key) => line.tasks.remove(&key),
                        None => line.tasks.pop_first().map(|(_, task)| task),
                    });
            self.offered += usize::from(task.is_some());
            self.admitted.extend(task);
        }

        for (id, wait) in ids.iter().zip(&decision.waits) {
            if let Some(line) = self.lines.get_mut(id) {
                line.wait = *wait;
            }
        }
        let delays = decision.waits.iter().filter_map(|wait| match (*wait)? {
            Wait::Capacity => None,
            Wait::Growth if is_growing || self.offered > 0 => Some(GROWTH_INTERVAL),
            Wait::Growth | Wait::Turn | Wait::Memory | Wait::Processes => Some(SLOW_START),
        });
        self.retry = delays.min();
    }

    fn services<'a>(&'a self, occupants: &'a [Occupant]) -> Vec<Service<'a>> {
        let mut all: BTreeMap<ServiceId, Vec<&Occupant>> = BTreeMap::new();
        all.extend(self.lines.keys().map(|id| (*id, Vec::new())));
        for occupant in occupants {
            all.entry(occupant.task.service).or_default().push(occupant);
        }

        let service = |(id, occupants)| Service {
            id,
            occupants,
            line: self.lines.get(&id),
        };
        all.into_iter().map(service).collect()
    }

    /// Ends a pass: reports the end of the stopped tasks, and why the others wait.
    pub(crate) fn report(&mut self, now: Timestamp) {
        if !std::mem::replace(&mut self.has_reported_stops, true) {
            for task in &self.stopped {
                if !task.status.state.is_terminal()
                    && self.told.insert(task.id, Told::Ended) != Some(Told::Ended)
                {
                    self.outbox
                        .put(task.id, self.status(task, Told::Ended, now));
                }
            }
        }

        let share = MAX_EXPLAINED.div_ceil(self.lines.len().max(1));
        for line in self.lines.values() {
            let reason = match line.wait {
                Some(Wait::Turn | Wait::Growth) if line.since.elapsed() >= SLOW_START => Told::Turn,
                Some(Wait::Turn | Wait::Growth) | None => continue,
                Some(lack) => Told::NoRoom(lack),
            };
            for task in line.tasks.values().take(share) {
                // Otherwise each start at the limit would rewrite all statuses twice.
                let last = self.told.get(&task.id);
                if last.is_none_or(|last| *last != reason && reason != Told::Turn) {
                    self.told.insert(task.id, reason);
                    self.outbox.put(task.id, self.status(task, reason, now));
                }
            }
        }
    }

    /// Makes the next report complete, because the managers may lack the earlier ones.
    pub(crate) fn report_again(&mut self) {
        self.told.clear();
        self.has_reported_stops = false;
    }

    fn status(&self, task: &Task, told: Told, now: Timestamp) -> TaskStatus {
        let (state, at, message) = match told {
            Told::Ended => (TaskState::Shutdown, now, "shutdown"),
            Told::Turn => (task.status.state, task.status.at, "waiting for its turn"),
            Told::NoRoom(_) => (task.status.state, task.status.at, "waiting for room"),
        };
        let reason = match told {
            Told::NoRoom(Wait::Memory) => {
                Some("the node has too little free memory for another replica".to_owned())
            }
            Told::NoRoom(Wait::Processes) => {
                Some("the node has too few free process IDs for another replica".to_owned())
            }
            Told::NoRoom(_) => Some(format!(
                "the node's memory and process IDs hold {} tasks, and a service gets at most half \
                 of those that others leave",
                self.capacity.tasks
            )),
            Told::Turn | Told::Ended => None,
        };
        let err = reason.map(|reason| format!("{}: {reason}", TaskStatus::NO_ROOM));
        TaskStatus {
            state,
            at,
            message: message.into(),
            err: err.unwrap_or_default(),
            ..TaskStatus::default()
        }
    }
}

/// The tasks of one service, with and without a worker.
struct Service<'a> {
    id: ServiceId,
    occupants: Vec<&'a Occupant>,
    line: Option<&'a Line>,
}

impl<'a> Service<'a> {
    fn active(&self) -> impl Iterator<Item = &'a Occupant> {
        let all = self.occupants.iter().copied();
        all.filter(|own| !own.status.state.is_terminal())
    }

    fn waiting(&self) -> usize {
        self.line.map_or(0, |line| line.tasks.len())
    }

    /// Smaller services are not measured. The reserve covers their growth.
    fn is_large(&self) -> bool {
        (self.active().count() + self.waiting()) as u64 > FEW
    }

    /// Returns the tasks whose program runs, the oldest first.
    fn running(&self) -> Vec<&'a Occupant> {
        let running = self.active().filter(|own| own.running_for.is_some());
        let mut running: Vec<_> = running.collect();
        running.sort_by_key(|own| Reverse(own.running_for));
        running
    }

    /// Also returns the keys of the waiting replacements and restarts, in that order.
    fn demand(&self, measured: &Measurement) -> (Demand, Vec<Key>) {
        let (mut successors, restarts) = self.successors();
        let mut demand = Demand {
            replacements: successors.len() as u64,
            restarts: restarts.len() as u64,
            additions: (self.waiting() - successors.len() - restarts.len()) as u64,
            ..Demand::default()
        };
        successors.extend(restarts);

        let next = self.line.and_then(|line| line.tasks.values().next());
        for own in self.active() {
            let state = own.status.state;
            let is_prepared = state == TaskState::Ready && own.task.desired == Desired::Ready;
            let is_held = is_prepared || !own.status.err.is_empty();
            let image = &own.task.spec.container.image;
            let has_next_image = next.is_some_and(|next| next.spec.container.image == *image);
            demand.active += 1;
            demand.preparing +=
                u64::from(state < TaskState::Starting && !is_held && has_next_image);

            match own.running_for {
                None if is_held || own.age >= SLOW_START => demand.parked += 1,
                Some(time) if time >= GROWTH => {}
                _ => {
                    let used = measured.tasks.get(&own.task.id);
                    let used = used.copied().unwrap_or_default();
                    demand.growing += 1;
                    demand.grown.memory += used.memory;
                    demand.grown.processes += used.processes;
                }
            }
        }

        let like = next.or_else(|| self.active().next().map(|own| &own.task));
        if let Some(like) = like.filter(|_| self.is_large()) {
            let running = self.running();
            let age = running.first().and_then(|oldest| oldest.running_for);
            let usage = |own: &&Occupant| measured.tasks.get(&own.task.id).copied();
            let evidence = Evidence {
                tasks: demand.active + demand.waiting(),
                sample: running.iter().take(SAMPLE).filter_map(usage).collect(),
                age: age.unwrap_or_default(),
            };
            (demand.size, demand.expected) = estimate(like, evidence, measured.node.limit);
        }
        (demand, successors)
    }

    /// Returns the keys of the waiting replacements, and those of the waiting restarts.
    fn successors(&self) -> (Vec<Key>, Vec<Key>) {
        let (mut replacements, mut restarts) = (Vec::new(), Vec::new());
        let Some(line) = self.line else {
            return (replacements, restarts);
        };
        let mut slots: BTreeMap<&TaskSlot, Vec<&TaskStatus>> = BTreeMap::new();
        // A task that is stopped before it has started leaves no room for its successor.
        let has_had_room =
            |own: &&&Occupant| own.task.desired.wants_run() || own.status.state >= TaskState::Ready;
        for own in self.occupants.iter().filter(has_had_room) {
            slots.entry(&own.task.slot).or_default().push(&own.status);
        }

        for (slot, earlier) in slots {
            let waiting = line.tasks.range((slot.clone(), TaskId::MIN)..);
            let keys = waiting.map(|(key, _)| key.clone());
            let keys = keys.take_while(|(own, _)| own == slot);
            let was_tried =
                |s: &&TaskStatus| s.state != TaskState::Shutdown || s.container.is_some();
            let was_starved = |s: &&TaskStatus| s.message == TaskStatus::NODE_OUT_OF_MEMORY;

            if earlier.iter().any(|status| !status.state.is_terminal()) {
                replacements.extend(keys);
            } else if earlier.iter().any(was_tried) && !earlier.iter().any(was_starved) {
                restarts.extend(keys);
            }
        }
        (replacements, restarts)
    }
}

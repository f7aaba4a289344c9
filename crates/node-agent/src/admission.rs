//! Decides which of the assigned tasks get a worker now, as a pure function.
//!
//! The scheduler respects the node's [`Capacity`], but an older leader or a saved set may not, and
//! only the node sees what its tasks really use. A task therefore waits:
//!
//! - while the capacity has no room for its service;
//! - while its service has [`FEW`] tasks here, and the free memory or process IDs would not hold
//!   another like them;
//! - while [`WINDOW`] tasks of its service are being prepared.
//!
//! A waiting task is only an entry in the [`Queue`]. A task that has a worker is never stopped.

mod queue;
mod size;
#[cfg(test)]
mod tests;
mod turns;

use std::{cmp::Reverse, collections::BinaryHeap};

use shoal_engine::runtime::Footprint;
use shoal_types::capacity::Capacity;

pub(crate) use self::{
    queue::{Leftovers, Occupant, Queue},
    size::Measurement,
    turns::Turns,
};

/// This many tasks of a service start whatever the node measures, so that a full node still takes
/// a repair or another small site.
pub(crate) const FEW: u64 = 4;
/// The most tasks of one service that are being prepared. This keeps the line for [`Turns`] short,
/// and a slow pull delays only the tasks that need the image.
const WINDOW: u64 = 32;

/// The tasks of one service on the node.
#[derive(Debug, Clone, Default)]
struct Demand {
    /// The tasks that have a worker and have not ended.
    active: u64,
    /// Those of them that count against [`WINDOW`].
    preparing: u64,
    /// Those that have just started or are about to, and may need more than they use.
    growing: u64,
    /// What the growing tasks already use.
    grown: Footprint,
    /// Those that wait for something else before they start, such as an image or a dependency.
    parked: u64,

    /// The waiting tasks whose slot has an active task. They go first.
    replacements: u64,
    /// The waiting tasks whose slot has had a task here. They go next.
    restarts: u64,
    /// The other waiting tasks.
    additions: u64,

    /// What a task was measured to use.
    size: Footprint,
    /// What a task may use once it has grown. This is at least `size`.
    expected: Footprint,
}

/// Why the next task of a service waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// Earlier tasks are being prepared.
    Turn,
    /// It fits only if the tasks that have just started stay small.
    Growth,
    Capacity,
    Memory,
    Processes,
}

#[derive(Debug, PartialEq, Eq)]
struct Decision {
    /// The index of the service of each task that gets a worker, in the order of their starts.
    admitted: Vec<usize>,
    /// For each service, why its remaining tasks wait.
    waits: Vec<Option<Wait>>,
}

impl Demand {
    fn waiting(&self) -> u64 {
        self.replacements + self.restarts + self.additions
    }

    /// Returns whether the next task takes the place of another, and so needs no room of its own.
    /// Many restarts at once do, because their tasks may have ended for lack of it.
    fn is_successor(&self) -> bool {
        self.replacements > 0 || (self.additions == 0 && self.restarts <= FEW)
    }

    /// Returns what the active tasks will still take, if the growing ones reach `size`.
    fn shortfall(&self, size: Footprint) -> Footprint {
        let missing = |part: fn(Footprint) -> u64| {
            let growth = (self.growing * part(size)).saturating_sub(part(self.grown));
            growth + self.parked * part(self.size)
        };
        Footprint {
            memory: missing(|of| of.memory),
            processes: missing(|of| of.processes),
        }
    }

    fn admit_next(&mut self) {
        let lines = [
            &mut self.replacements,
            &mut self.restarts,
            &mut self.additions,
        ];
        if let Some(line) = lines.into_iter().find(|line| **line > 0) {
            *line -= 1;
        }
        self.active += 1;
        self.preparing += 1;
        self.growing += 1;
    }
}

/// The room that the node has promised to its active tasks.
struct Ledger {
    capacity: Capacity,
    spare: Footprint,
    active: u64,
    /// What the tasks will still take, at their measured and at their expected sizes.
    certain: Footprint,
    possible: Footprint,
}

impl Ledger {
    fn obstacle(&self, service: &Demand) -> Option<Wait> {
        let lack = if service.is_successor() {
            None
        } else if self.capacity.room(service.active, self.active) == 0 {
            Some(Wait::Capacity)
        } else if service.active < FEW {
            None
        } else {
            self.measured_lack(service)
        };
        lack.or_else(|| (service.preparing >= WINDOW).then_some(Wait::Turn))
    }

    fn measured_lack(&self, service: &Demand) -> Option<Wait> {
        let fits = |part: fn(Footprint) -> u64| {
            part(self.certain) + part(service.size) <= part(self.spare)
        };
        // Parked tasks may start all at once. A guess about them delays only their own service.
        let surely_fits = |part: fn(Footprint) -> u64| {
            let parked = service.parked * (part(service.expected) - part(service.size));
            part(self.possible) + parked + part(service.expected) <= part(self.spare)
        };

        if !fits(|of| of.memory) {
            Some(Wait::Memory)
        } else if !fits(|of| of.processes) {
            Some(Wait::Processes)
        } else if !surely_fits(|of| of.memory) || !surely_fits(|of| of.processes) {
            Some(Wait::Growth)
        } else {
            None
        }
    }

    fn promise(&mut self, tasks: u64, certain: Footprint, possible: Footprint) {
        self.active += tasks;
        for (sum, part) in [(&mut self.certain, certain), (&mut self.possible, possible)] {
            sum.memory += part.memory;
            sum.processes += part.processes;
        }
    }
}

/// Shares the room between the node's `services`. `spare` is what is free beyond the reserve.
///
/// The service with the fewest tasks goes next, so a huge one cannot keep a small one waiting.
fn decide(capacity: Capacity, spare: Footprint, mut services: Vec<Demand>) -> Decision {
    let mut ledger = Ledger {
        capacity,
        spare,
        active: 0,
        certain: Footprint::default(),
        possible: Footprint::default(),
    };
    for service in &services {
        let [certain, possible] = [service.size, service.expected].map(|at| service.shortfall(at));
        ledger.promise(service.active, certain, possible);
    }

    let place = |index: usize, service: &Demand| {
        (service.waiting() > 0).then_some(Reverse((service.active, service.waiting(), index)))
    };
    let places = services.iter().enumerate();
    let mut line: BinaryHeap<_> = places.filter_map(|(i, own)| place(i, own)).collect();
    let (mut admitted, mut waits) = (Vec::new(), vec![None; services.len()]);

    while let Some(Reverse((_, _, index))) = line.pop() {
        let service = &mut services[index];
        waits[index] = ledger.obstacle(service);
        if waits[index].is_none() {
            service.admit_next();
            ledger.promise(1, service.size, service.expected);
            admitted.push(index);
            line.extend(place(index, service));
        }
    }
    Decision { admitted, waits }
}

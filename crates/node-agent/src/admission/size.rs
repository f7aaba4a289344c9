//! Estimates what another task of a service needs, from the tasks that already run.

use std::{collections::BTreeMap, time::Duration};

use shoal_engine::runtime::{Allowance, Footprint};
use shoal_types::{TaskId, object::Task};

/// How long a program is expected to grow after its start.
pub(super) const GROWTH: Duration = Duration::from_secs(10);
/// The number of a service's oldest tasks that show its size.
pub(super) const SAMPLE: usize = 5;

/// The guess for a program that has not run yet. It shrinks while the program runs, so that it
/// delays small programs only briefly.
const UNKNOWN: Footprint = Footprint {
    memory: 128 << 20,
    processes: 32,
};
/// The time after which that guess has shrunk to half.
const HALF_GUESS: Duration = Duration::from_secs(2);
/// A service whose tasks would not fit on the empty node at this size may have a mistyped count.
const ORDINARY: Footprint = Footprint {
    memory: 64 << 20,
    processes: 16,
};
/// The guess for such a service. It does not shrink, because a program may idle before it grows,
/// and a node that is out of memory stalls long before the kernel ends a process.
const LARGE: Footprint = Footprint {
    memory: 320 << 20,
    processes: 128,
};
/// A container's cgroup omits its network and its records in the daemon.
const LEAST: Footprint = Footprint {
    memory: 2 << 20,
    processes: 1,
};
/// An eighth of the node, up to this much, stays free for the growth of other services.
const MAX_RESERVE: Footprint = Footprint {
    memory: 1 << 30,
    processes: 1024,
};

/// The usage of the node and of some of its tasks at one moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Measurement {
    pub(crate) node: Allowance,
    pub(crate) tasks: BTreeMap<TaskId, Footprint>,
}

impl Measurement {
    /// Returns what is free beyond the reserve.
    pub(super) fn spare(&self) -> Footprint {
        let spare = |part: fn(Footprint) -> u64| {
            let reserve = (part(self.node.limit) / 8).min(part(MAX_RESERVE));
            part(self.node.free).saturating_sub(reserve)
        };
        Footprint {
            memory: spare(|of| of.memory),
            processes: spare(|of| of.processes),
        }
    }
}

/// What the node knows about the size of a service.
pub(super) struct Evidence {
    /// The number of its active and waiting tasks.
    pub(super) tasks: u64,
    /// The usage of its oldest tasks.
    pub(super) sample: Vec<Footprint>,
    /// How long the first of them has run.
    pub(super) age: Duration,
}

/// Returns the measured and the expected size of `task`, on a node with the limits `node`.
pub(super) fn estimate(task: &Task, evidence: Evidence, node: Footprint) -> (Footprint, Footprint) {
    let Evidence { tasks, sample, age } = evidence;
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let estimate = |part: fn(Footprint) -> u64, limit: u64| {
        // One task may be much larger, for example because it has read the image into the cache.
        let mut values: Vec<u64> = sample.iter().copied().map(part).collect();
        values.sort_unstable();
        let median = values.get(values.len() / 2).copied().unwrap_or(0);
        let size = median.max(part(LEAST));
        if age >= GROWTH {
            return (size, size);
        }

        let growth = size * (millis(GROWTH) - millis(age)) / millis(GROWTH);
        let guess = if tasks * part(ORDINARY) > part(node) {
            part(LARGE)
        } else {
            part(UNKNOWN) * millis(HALF_GUESS) / (millis(HALF_GUESS) + millis(age))
        };
        let limit = if limit == 0 { u64::MAX } else { limit };
        (size, guess.max(size + growth).min(limit).max(size))
    };

    let limits = &task.spec.limits;
    let memory = estimate(|of| of.memory, limits.memory_bytes);
    let processes = estimate(|of| of.processes, limits.pids);
    let footprint = |memory, processes| Footprint { memory, processes };
    (
        footprint(memory.0, processes.0),
        footprint(memory.1, processes.1),
    )
}

//! Measures the node and its tasks for the [admission](crate::admission) of further tasks.

use std::{fs, sync::Arc, time::Duration};

use shoal_engine::{
    Engine, Machine,
    runtime::{Allowance, Footprint, OperationError},
};
use shoal_types::{TaskId, capacity::Capacity, object::Task, text::error_chain, wire::Assignments};
use tokio::{task::spawn_blocking, time::Instant};
use tracing::warn;

use super::Inner;
use crate::admission::{Leftovers, Measurement, Occupant, Queue};

/// Passes within this time share a measurement. The tasks that it lacks count at their full size.
const MAX_AGE: Duration = Duration::from_millis(200);

/// Returns the node's capacity. Tasks that run in memory need none.
pub(super) fn capacity(engine: &Engine) -> Capacity {
    let Footprint { memory, processes } = allowance(engine).limit;
    if engine.is_in_memory() {
        Capacity { memory, tasks: 0 }
    } else {
        Capacity::of_machine(memory, processes)
    }
}

fn allowance(engine: &Engine) -> Allowance {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let limits = ["/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max"];
    let limits = limits.map(|path| read(path).trim().parse().unwrap_or(u64::MAX));
    let processes = limits[0].min(limits[1]);

    // The fourth field is `RUNNABLE/ALL`, and counts threads (proc_loadavg(5)).
    let load = read("/proc/loadavg");
    let threads = load.split([' ', '/']).nth(4).and_then(|n| n.parse().ok());

    let machine = Machine::read();
    engine.runtime().allowance(Allowance {
        limit: Footprint {
            memory: machine.memory_total,
            processes,
        },
        free: Footprint {
            memory: machine.memory_total - machine.memory_used,
            processes: processes.saturating_sub(threads.unwrap_or(0)),
        },
    })
}

/// The last measurement, and its time.
pub(super) type Measured = Option<(Instant, Measurement)>;

impl Inner {
    pub(super) async fn open_queue(&self) -> Queue {
        let leftovers = self.leftovers().await.unwrap_or_else(|error| {
            // The saved statuses still show which tasks had started.
            warn!(error = error_chain(&error), "failed to list containers");
            Leftovers::default()
        });
        let capacity = self.description.borrow().extensions.capacity;
        Queue::new(capacity, leftovers, self.context.outbox.clone())
    }

    async fn leftovers(&self) -> Result<Leftovers, OperationError> {
        let runtime = self.engine.runtime();
        Ok(Leftovers {
            containers: runtime.list().await?.into_iter().map(|c| c.id).collect(),
            remains: runtime.remains().await?.into_iter().collect(),
        })
    }

    /// Decides which tasks of `set` the next pass may start.
    pub(super) async fn admit(
        &self,
        queue: &mut Queue,
        set: &Arc<Assignments>,
        last: &mut Measured,
    ) {
        {
            let workers = self.tasks.lock();
            queue.follow(set, |id| workers.contains_key(id));
        }
        if queue.is_empty() {
            return;
        }

        let occupants = self.occupants(queue.admitted());
        let Some(tasks) = queue.to_measure(&occupants) else {
            return queue.admit(&occupants, &Measurement::default());
        };
        let measured = if let Some(recent) = last.take().filter(|(at, _)| at.elapsed() < MAX_AGE) {
            recent
        } else {
            let engine = self.engine.clone();
            let measured = spawn_blocking(move || measure(&engine, tasks)).await;
            (Instant::now(), measured.unwrap_or_default())
        };
        queue.admit(&occupants, &last.insert(measured).1);
    }

    /// Includes the `admitted` tasks whose workers are about to start, as after a restart.
    fn occupants(&self, admitted: &[Arc<Task>]) -> Vec<Occupant> {
        let workers = self.tasks.lock();
        let present = workers.values().map(|entry| {
            let local = entry.local.lock();
            Occupant {
                task: local.task.clone(),
                status: local.status.clone(),
                age: entry.since.elapsed(),
                running_for: local.running_since.map(|since| since.elapsed()),
            }
        });
        let coming = admitted
            .iter()
            .filter(|task| !workers.contains_key(&task.id));
        let coming = coming.map(|task| Occupant {
            task: task.clone(),
            status: task.status.clone(),
            age: Duration::ZERO,
            running_for: None,
        });
        present.chain(coming).collect()
    }
}

/// The tasks are read first, so that what they take meanwhile counts twice rather than not at all.
fn measure(engine: &Engine, tasks: Vec<TaskId>) -> Measurement {
    let read = |id: TaskId| (id, engine.runtime().footprint(id.container().as_str()));
    Measurement {
        tasks: tasks.into_iter().map(read).collect(),
        node: allowance(engine),
    }
}

//! Limits the cluster's [demand](super::Demand) to the amount that its smallest manager can hold.

use std::sync::Arc;

use shoal_types::{object::Node, spec::ServiceMode};

use super::{Demand, State};
use crate::Rejection;

/// A task takes about 1.5 KiB. The rest is for its history, the log and the manager's containers.
const MEMORY_PER_TASK: u64 = 8 << 10;
/// Stored bytes may take this fraction of the memory, because a snapshot can be loaded beside them.
const MEMORY_PER_BYTE: u64 = 8;

impl State {
    /// Returns the most that users may ask the cluster to store.
    pub fn limits(&self) -> Demand {
        let memory = self.smallest_manager().map_or(u64::MAX, memory);
        Demand {
            tasks: memory / MEMORY_PER_TASK,
            bytes: memory / MEMORY_PER_BYTE,
        }
    }

    /// Rejects a request that leads to `after`, if it raises the demand beyond a limit.
    ///
    /// A request that needs no more than before always passes, so that an overloaded cluster can be
    /// repaired. This is not part of `apply`, which must give the same result in every release.
    pub fn admit_demand(&self, after: &Self) -> Result<(), Rejection> {
        let (old, new, limits) = (self.demand(), after.demand(), self.limits());
        let Some(manager) = self.smallest_manager() else {
            return Ok(());
        };
        let (memory, manager) = (memory(manager) >> 20, manager.description.hostname.clone());

        if new.tasks > old.tasks.max(limits.tasks) {
            return Err(Rejection::TooManyTasks {
                tasks: new.tasks,
                limit: limits.tasks,
                largest: after.largest_service(),
                manager,
                memory,
            });
        }
        if new.bytes > old.bytes.max(limits.bytes) {
            return Err(Rejection::TooManyBytes {
                size: new.bytes.div_ceil(1 << 20),
                limit: limits.bytes >> 20,
                manager,
                memory,
            });
        }
        Ok(())
    }

    /// Returns the most replicas of one service that the nodes could run, if they ran nothing else.
    pub fn max_replicas(&self) -> u64 {
        let rooms = self
            .nodes()
            .map(|node| node.description.extensions.capacity.room(0, 0));
        rooms.fold(0, u64::saturating_add)
    }

    fn smallest_manager(&self) -> Option<&Node> {
        let managers = self.managers.iter().filter_map(|(id, ())| self.node(id));
        let known = managers.map(Arc::as_ref).filter(|node| memory(node) > 0);
        known.min_by_key(|node| memory(node))
    }

    fn largest_service(&self) -> String {
        let largest = self
            .services()
            .max_by_key(|service| match service.spec.mode {
                ServiceMode::Replicated { replicas: count }
                | ServiceMode::ReplicatedJob {
                    total_completions: count,
                    ..
                } => count,
                ServiceMode::Global | ServiceMode::GlobalJob => 1,
            });
        largest.map_or_else(String::new, |service| service.spec.name.clone())
    }
}

fn memory(node: &Node) -> u64 {
    match node.description.extensions.capacity.memory {
        0 => node.description.resources.memory_bytes,
        usable => usable,
    }
}

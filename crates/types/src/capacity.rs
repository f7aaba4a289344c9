//! How much a node can hold.

use serde::{Deserialize, Serialize};

/// The least memory of a task: its processes, its share of the kernel, and the daemon's records.
const MEMORY_PER_TASK: u64 = 4 << 20;
/// The least number of process IDs of a task, counting threads and health checks.
const PROCESSES_PER_TASK: u64 = 4;

/// The limits that a node reports. A value of 0 is unknown, and limits nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Capacity {
    /// The bytes that the daemon may use: the machine's memory, or the limit of its cgroup.
    pub memory: u64,
    /// The most tasks that the node holds at once.
    pub tasks: u64,
}

impl Capacity {
    /// Returns the capacity of a node that may use `memory` bytes and `processes` process IDs.
    pub fn of_machine(memory: u64, processes: u64) -> Self {
        let tasks = (memory / MEMORY_PER_TASK).min(processes / PROCESSES_PER_TASK);
        Self {
            memory,
            tasks: tasks.max(1),
        }
    }

    /// Returns how many more tasks of a service fit, if it has `own` of the node's `all` tasks.
    ///
    /// A service gets a task only while it has fewer than the node has room for. A huge service
    /// therefore stops at half of the room, and smaller ones can still restart and be updated.
    pub fn room(self, own: u64, all: u64) -> u64 {
        if self.tasks == 0 {
            return u64::MAX;
        }
        let free = self.tasks.saturating_sub(all);
        free.saturating_sub(own).div_ceil(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcer_resource_limits_the_tasks() {
        assert_eq!(Capacity::of_machine(2 << 30, 4_000_000).tasks, 512);
        assert_eq!(Capacity::of_machine(2 << 30, 1500).tasks, 375);
    }

    #[test]
    fn each_huge_service_leaves_half_of_the_room_to_the_others() {
        let capacity = Capacity::of_machine(2 << 30, u64::MAX);
        let mut all = 0;

        for expected in [256, 128, 64] {
            assert_eq!(capacity.room(0, all), expected);
            let mut own = 0;
            while capacity.room(own, all) > 0 {
                (own, all) = (own + 1, all + 1);
            }
            assert_eq!(own, expected);
        }
        assert!(capacity.room(3, all) > 0);
    }

    #[test]
    fn an_unknown_capacity_limits_nothing() {
        assert_eq!(Capacity::default().room(1 << 20, 1 << 20), u64::MAX);
    }
}

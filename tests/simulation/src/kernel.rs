//! A model of one machine's kernel: containers, and the tables of the datapath as last applied.

use std::collections::BTreeMap;

use shoal_node_agent::{datapath::NetworkState, for_simulation::Container};
use shoal_types::{ServiceId, TaskId, object::TaskSlot};

#[derive(Debug, Default)]
pub(crate) struct Kernel {
    pub(crate) containers: BTreeMap<TaskId, Program>,
    pub(crate) tables: Vec<NetworkState>,
    /// The last attempt to write the tables failed part of the way.
    pub(crate) torn: bool,
    /// Counts container starts, to match each exit to the right run.
    pub(crate) starts: u64,
}

/// A container, with its service and slot.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) phase: Phase,
    pub(crate) service: ServiceId,
    pub(crate) slot: TaskSlot,
    /// The volumes and host paths that it mounts.
    pub(crate) volumes: Vec<String>,
    pub(crate) writable: Vec<String>,
    /// The value of the kernel's start counter for this run.
    pub(crate) start: u64,
    /// The container has received its stop signal.
    pub(crate) signalled: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Created,
    Running,
    Exited(i32),
}

impl Kernel {
    pub(crate) fn observe(&self, task: &TaskId) -> Container {
        match self.containers.get(task).map(|program| program.phase) {
            None => Container::Absent,
            Some(Phase::Created) => Container::Created,
            Some(Phase::Running) => Container::Running,
            Some(Phase::Exited(code)) => Container::Exited {
                code,
                oom_killed: false,
                node_ran_out: false,
            },
        }
    }

    pub(crate) fn is_running(&self, task: &TaskId) -> bool {
        self.observe(task) == Container::Running
    }

    /// Clears all kernel state.
    pub(crate) fn reboot(&mut self) {
        self.containers.clear();
        self.tables.clear();
        self.torn = false;
    }
}

//! Runs the tasks of this node on the engine's lifecycle driver.
//!
//! `machine` decides the next step and `worker` performs it. The other modules translate a task into the engine's types.

pub(crate) mod blueprint;
pub(crate) mod confined;
pub(crate) mod files;
pub(crate) mod first_start;
pub(crate) mod host_paths;
pub(crate) mod machine;
pub(crate) mod mounts;
pub(crate) mod one_off;
mod one_shot;
pub(crate) mod payload;
pub(crate) mod ports;
pub(crate) mod pull_progress;
pub(crate) mod readiness;
mod recheck;
pub(crate) mod requests;
pub(crate) mod resources;
pub(crate) mod shared_network;
pub(crate) mod variables;
pub(crate) mod worker;

#[cfg(test)]
pub(crate) mod tests {
    use shoal_types::{
        NodeId, ServiceId, Slot, TaskId,
        object::{NodeDescription, Task, TaskSlot},
        spec::{ContainerSpec, TaskSpec},
    };

    pub(crate) fn node() -> NodeDescription {
        NodeDescription {
            hostname: "host-a".to_owned(),
            ..NodeDescription::default()
        }
    }

    pub(crate) fn task() -> Task {
        Task {
            service_name: "web".to_owned(),
            slot: TaskSlot::Slot(Slot(3)),
            service_labels: [("tier".to_owned(), "front".to_owned())]
                .into_iter()
                .collect(),
            node: Some(NodeId::from_random([9; 17])),
            ..Task::new(
                TaskId::from_random([7; 17]),
                ServiceId::from_random([8; 17]),
                TaskSpec::new(ContainerSpec::new("busybox")),
            )
        }
    }
}

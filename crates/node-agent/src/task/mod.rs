//! Runs the tasks of this node on the engine's lifecycle driver.
//!
//! `machine` decides the next step and `worker` performs it. The other modules translate a task into the engine's types.

pub(crate) mod blueprint;
pub(crate) mod confined;
pub(crate) mod files;
pub(crate) mod machine;
pub(crate) mod mounts;
pub(crate) mod one_off;
mod one_shot;
pub(crate) mod payload;
pub(crate) mod ports;
pub(crate) mod pull_progress;
pub(crate) mod readiness;
pub(crate) mod requests;
pub(crate) mod resources;
pub(crate) mod shared_network;
pub(crate) mod variables;
pub(crate) mod worker;

use sha2::{Digest, Sha256};
use shoal_types::{ContainerId, TaskId};

/// Returns the id of a task's container. It is derived from the task's id, so that an agent without saved state finds the
/// container again and cannot create a second one.
pub fn container_id(task: &TaskId) -> ContainerId {
    let mut digest = Sha256::new();
    digest.update(b"shoal task ");
    digest.update(task.as_str());
    ContainerId::from_random(digest.finalize().into())
}

#[cfg(test)]
pub(crate) mod tests {
    use shoal_types::{
        NodeId, ServiceId, Slot,
        object::{NodeDescription, Task, TaskSlot},
        spec::{ContainerSpec, TaskSpec},
    };

    use super::*;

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
            service_labels: [("tier".to_owned(), "front".to_owned())].into(),
            node: Some(NodeId::from_random([9; 17])),
            ..Task::new(
                TaskId::from_random([7; 17]),
                ServiceId::from_random([8; 17]),
                TaskSpec::new(ContainerSpec::new("busybox")),
            )
        }
    }

    #[test]
    fn a_task_always_has_the_same_container() {
        let id = TaskId::from_random([1; 17]);
        assert_eq!(container_id(&id), container_id(&id));
        assert_ne!(
            container_id(&id),
            container_id(&TaskId::from_random([2; 17]))
        );
    }
}

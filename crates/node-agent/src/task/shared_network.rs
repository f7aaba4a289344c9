//! Decides for a task that joins the network namespace of another service's task, its owner.
//!
//! The task has no address of its own. It waits until an owner's container runs on this node. When
//! that container exits, its interfaces are cut, and the task ends so that a successor can join
//! the next owner.

use shoal_types::{TaskState, object::Task, wire::Assignments};

use super::machine::{Action, Container, Transition};
use crate::network::stack;

/// Returns the tasks whose namespace `task` may be in.
pub(crate) fn owners<'a>(task: &'a Task, set: &'a Assignments) -> impl Iterator<Item = &'a Task> {
    let name = task.spec.extensions.options.network_owner();
    set.tasks
        .iter()
        .map(AsRef::as_ref)
        .filter(move |other: &&Task| {
            Some(other.service_name.as_str()) == name
                && stack(other) == stack(task)
                && !other.spec.host_network
                && other.spec.extensions.options.network_owner().is_none()
        })
}

/// Returns the owner to join: the newest task of the first slot, as Compose uses the first replica.
pub(crate) fn next_owner<'a>(task: &'a Task, set: &'a Assignments) -> Option<&'a Task> {
    let wanted = owners(task, set).filter(|other| other.desired.wants_run());
    wanted.min_by_key(|other| (&other.slot, std::cmp::Reverse(other.meta.created_at)))
}

/// Decides the next step of a task whose owner's container has exited.
pub(crate) fn after_owner_exit(state: TaskState, container: Container) -> Action {
    match container {
        Container::Running => Action::Stop,
        // The task is prepared again.
        Container::Created if state < TaskState::Starting => Action::Delete,
        _ => Action::Enter(Transition::new(
            TaskState::Shutdown,
            "the shared network has ended",
            String::new(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_types::{Desired, spec::STACK_LABEL};

    use super::*;
    use crate::task::tests::task;

    #[test]
    fn only_a_wanted_task_of_the_same_stack_with_its_own_namespace_is_joined() {
        let mut joiner = task();
        let options = &mut joiner.spec.extensions.options;
        options.set("network_mode", "service:web").unwrap();
        let is_joined = |edit: fn(&mut Task)| {
            let mut owner = task();
            edit(&mut owner);
            let set = Assignments {
                tasks: vec![Arc::new(owner)],
                ..Assignments::default()
            };
            next_owner(&joiner, &set).is_some()
        };

        assert!(is_joined(|_| {}));
        assert!(!is_joined(|owner| owner.desired = Desired::Shutdown));
        assert!(!is_joined(|owner| owner.spec.host_network = true));
        assert!(!is_joined(|owner| owner.service_name.push('2')));
        assert!(!is_joined(|owner| {
            owner
                .service_labels
                .extend([(STACK_LABEL.to_owned(), "other".to_owned())]);
        }));
    }
}

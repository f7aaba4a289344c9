//! Whether a task has to be replaced because its service changed (SwarmKit `IsTaskDirty`).

use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    object::{Service, Task},
    spec::TaskSpec,
};

use super::view::ServiceView;
use crate::schedule::Constraint;

/// Returns whether the task was created from another spec, and the difference affects it.
pub(super) fn is_dirty(view: &ServiceView<'_>, task: &Task) -> bool {
    is_outdated(view.state, view.service, task)
}

/// Returns whether an update of `service` replaces `task`.
pub fn is_outdated(state: &State, service: &Service, task: &Task) -> bool {
    if task.spec_version == service.spec_version {
        return false;
    }
    let wanted = &service.spec.task;
    let endpoint = &service.spec.endpoint;
    if task.endpoint.mode != endpoint.mode || task.endpoint.ports != service.ports() {
        return true;
    }
    // Credentials are needed only until the image is pulled.
    let pulled = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
    if !equal_except_placement(&task.spec, wanted, pulled) {
        return true;
    }
    task.spec.placement != wanted.placement && !satisfies_placement(state, service, task)
}

/// Returns whether `task` failed before the last update, and its slot has another task. An update
/// that is tried again has the same spec, but must not be judged by that failure.
pub fn is_earlier_failure(state: &State, service: &Service, task: &Task) -> bool {
    task.spec_version != service.spec_version
        && matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
        && state
            .tasks_in_slot(service.id, &task.slot)
            .any(|other| other.id != task.id && other.desired.wants_run())
}

fn equal_except_placement(old: &TaskSpec, new: &TaskSpec, ignore_auth: bool) -> bool {
    if old == new {
        return true;
    }
    // This runs for every old task in every pass of an update, and the copy would be most of its cost.
    let has_other_auth = old.container.registry_auth != new.container.registry_auth;
    if old.placement == new.placement && !(ignore_auth && has_other_auth) {
        return false;
    }

    let mut old = old.clone();
    old.placement.clone_from(&new.placement);
    if ignore_auth {
        let auth = &new.container.registry_auth;
        old.container.registry_auth.clone_from(auth);
    }
    old == *new
}

/// Returns whether the task's node meets the service's current constraints.
fn satisfies_placement(state: &State, service: &Service, task: &Task) -> bool {
    let constraints = &service.spec.task.placement.constraints;
    task.node
        .and_then(|id| state.node(&id))
        .is_some_and(|node| Constraint::all_match(constraints, node))
}

//! Keeps a service running until the services that depend on it have stopped.
//!
//! A worker that is told to stop saves its last job in the database, so the database must keep its
//! task, its address and its name until then. The rule applies to every plan of the orchestrator,
//! whether a hold, a drain, a move or a restore has caused it, and to the removal of services.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    object::{Service, Task},
    spec::stack_of,
};

use super::{
    is_stopped_by_restore,
    plan::{Action, ServicePlan},
    restart::is_leaving,
    view::ServiceView,
};
use crate::{
    projects::deployments::recipe,
    volumes::{has_lost_home, nodes::is_lost},
};

/// How long a dependant may take beyond its drain time and its grace period. It covers the start
/// of a successor, and a slow node.
const MARGIN: Duration = Duration::from_secs(20);

/// Returns the longest time for which `plan` must be postponed, or `None` if it may proceed.
pub(crate) fn delay_of_plan(view: &ServiceView<'_>, plan: &ServicePlan) -> Option<Duration> {
    let stopped: BTreeSet<_> = plan
        .actions
        .iter()
        .filter_map(|action| match action {
            Action::SetDesired { task, desired } if !desired.wants_run() => Some(*task),
            _ => None,
        })
        .collect();
    let mut serving = view
        .tasks
        .iter()
        .filter(|task| task.desired.wants_run() && is_running(view.state, task))
        .peekable();
    serving.peek()?;

    // What a task writes after its volume has got another home is lost, so it stops at once.
    serving
        .all(|task| stopped.contains(&task.id) && !has_lost_home(view.state, task))
        .then(|| delay(view.state, view.service, |task| must_stop(view, task)))?
}

/// Like [`delay_of_plan`], for the removal of `service`.
pub(crate) fn delay_of_removal(state: &State, service: &Service) -> Option<Duration> {
    delay(state, service, |task| {
        !task.desired.wants_run() || state.service(&task.service).is_none()
    })
}

/// Returns whether any service that depends on `service` has a running task.
pub(crate) fn is_needed(state: &State, service: &Service) -> bool {
    delay(state, service, |_| true).is_some()
}

/// Returns `None` unless a dependant has a running task that `is_awaited`. Dependants may wait for
/// each other in a chain, so the limit is the sum of their times.
fn delay(state: &State, service: &Service, is_awaited: impl Fn(&Task) -> bool) -> Option<Duration> {
    let stack = stack_of(&service.spec.labels)?;
    let dependants = recipe::of(state, stack)?.dependants(&service.spec.name);

    let (mut limits, mut waits) = (BTreeMap::<&str, Duration>::new(), false);
    for name in &dependants {
        // The tasks of a removed service are found only by its name.
        let tasks: Vec<&Arc<Task>> = match state.service_named(name) {
            Some(dependant) => state.tasks_of(dependant.id).collect(),
            None => state
                .tasks()
                .filter(|task| task.service_name == *name)
                .collect(),
        };
        for task in tasks {
            if stack_of(&task.service_labels) != Some(stack) {
                continue;
            }
            waits |= is_running(state, task) && is_awaited(task);
            let drain = task.extensions.routes.iter().map(|route| route.drain).max();
            let time = task
                .spec
                .container
                .stop_grace
                .saturating_add(drain.unwrap_or_default());
            let limit = limits.entry(name).or_default();
            *limit = time.saturating_add(MARGIN).max(*limit);
        }
    }
    waits.then(|| {
        limits
            .into_values()
            .fold(Duration::ZERO, Duration::saturating_add)
    })
}

/// A task on a node that is down cannot be told to stop, so nothing waits for it.
fn is_running(state: &State, task: &Task) -> bool {
    task.status.state == TaskState::Running && task.node.is_some_and(|node| !is_lost(state, node))
}

/// Returns whether the task of a dependant is stopping, or is about to. Its own plan may come later
/// in the same pass, or be postponed too.
fn must_stop(view: &ServiceView<'_>, task: &Task) -> bool {
    let Some(service) = view.state.service(&task.service) else {
        return true;
    };
    let own = ServiceView {
        service,
        tasks: Vec::new(),
        ..*view
    };
    // The successor of a task in another's network cannot start before that owner has moved.
    let is_stuck =
        || task.spec.extensions.options.network_owner().is_some() && is_leaving(&own, task);
    !task.desired.wants_run()
        || service.is_held()
        || is_stopped_by_restore(&own)
        || (own.has_lost_its_node(task) && !is_stuck())
}

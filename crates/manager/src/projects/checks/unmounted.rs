//! Keeps the tasks running that have a database outside all volumes, until a user gives it up.
//!
//! A change that holds the project's lease has shown the same loss as a hazard of its plan. Docker's
//! requests and the leader's own decisions have no plan, so they ask here.

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    behavior::unmounted_prefix,
    object::{Service, Task},
    spec::{ServiceSpec, stack_of},
};

use crate::{
    orchestrate::is_outdated, problems::findings::quoted, projects::deployments::facts,
    routing::is_running,
};

/// Returns the path of a database that the service's tasks would lose.
pub(crate) fn database<'a>(state: &'a State, service: &Service) -> Option<&'a str> {
    let facts = facts::of(state, stack_of(&service.spec.labels)?)?;
    let baseline = facts.services.get(&service.spec.name)?;
    let found = &baseline.behavior.unmounted_databases;
    let mut paths = found.difference(&baseline.expendable);
    paths.next().map(String::as_str)
}

/// Returns why the running tasks of `service` that `ends` selects must keep running.
pub(crate) fn obstacle(
    state: &State,
    service: &Service,
    ends: impl Fn(&Task) -> bool,
) -> Option<String> {
    let (name, path) = (&service.spec.name, database(state, service)?);
    let mut tasks = state.tasks_of(service.id);
    tasks.find(|task| is_running(state, task) && ends(task))?;

    Some(format!(
        "{name} would lose the database {path}, which is outside all volumes. Save it with \"shoal cp\", \
         or give it up: shoal project -p {} check --accept {}",
        quoted(stack_of(&service.spec.labels)?),
        quoted(&(unmounted_prefix(name) + path))
    ))
}

/// Returns why `service` must not get `spec`. A further replica would have a database of its own.
pub(crate) fn update_obstacle(
    state: &State,
    service: &Service,
    spec: &ServiceSpec,
) -> Option<String> {
    database(state, service)?;
    let mut updated = service.clone();
    updated.spec.clone_from(spec);
    updated.spec_version.0 += 1;

    obstacle(state, service, |task| {
        spec.mode != service.spec.mode || is_outdated(state, &updated, task)
    })
}

/// Returns why the tasks on `node` must keep running.
pub(crate) fn obstacles_on(state: &State, node: NodeId) -> impl Iterator<Item = String> {
    state
        .services()
        .filter_map(move |service| obstacle(state, service, |task| task.node == Some(node)))
}

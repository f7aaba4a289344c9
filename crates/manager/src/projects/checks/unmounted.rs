//! Keeps the tasks running that have a database outside all volumes, until a user gives it up.
//!
//! A change that holds the project's lease has shown the same loss as a hazard of its plan. Docker's
//! requests and the leader's own decisions have no plan, so they ask here.

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    behavior::unmounted_prefix,
    object::{Service, Task, Volume},
    spec::{ServiceSpec, stack_of},
};

use crate::{
    orchestrate::is_outdated,
    problems::findings::quoted,
    projects::deployments::{facts, records},
    routing::is_running,
    volumes::{sets::members::ServiceGroup, volume_services},
};

/// Returns the path of a database that the service's tasks had at the last stored check.
pub(crate) fn database<'a>(state: &'a State, service: &Service) -> Option<&'a str> {
    let facts = facts::of(state, stack_of(&service.spec.labels)?)?;
    let baseline = facts.services.get(&service.spec.name)?;
    let found = &baseline.behavior.unmounted_databases;
    let mut paths = found.difference(&baseline.expendable);
    paths.next().map(String::as_str)
}

/// Explains why the tasks of `service` must keep running.
pub(crate) fn refusal(service: &Service, path: &str) -> String {
    let name = &service.spec.name;
    format!(
        "{name} would lose the database {path}, which is outside all volumes. Save it with \"shoal cp\", \
         or give it up: shoal project -p {} check --accept {}",
        quoted(stack_of(&service.spec.labels).unwrap_or_default()),
        quoted(&(unmounted_prefix(name) + path))
    )
}

/// Returns whether `ends` selects a running task of a service that the checks of a project observe.
pub(crate) fn is_ended(state: &State, service: &Service, ends: impl Fn(&Task) -> bool) -> bool {
    let (spec, mut tasks) = (&service.spec, state.tasks_of(service.id));
    !spec.mode.is_job()
        && !spec.is_one_off()
        && stack_of(&spec.labels).is_some_and(|stack| !records(state, stack).is_empty())
        && tasks.any(|task| is_running(state, task) && ends(task))
}

/// Returns `service` if `spec` would end a task of it. A further replica counts too, because it
/// would have a database of its own.
pub(crate) fn ended_by_update<'a>(
    state: &State,
    service: &'a Service,
    spec: &ServiceSpec,
) -> Option<&'a Service> {
    let mut updated = is_ended(state, service, |_| true).then(|| service.clone())?;
    updated.spec.clone_from(spec);
    updated.spec_version.0 += 1;

    let ends = |task: &Task| spec.mode != service.spec.mode || is_outdated(state, &updated, task);
    is_ended(state, service, ends).then_some(service)
}

/// Returns the services whose tasks end if they have to leave `node`.
pub(crate) fn ended_on(state: &State, node: NodeId) -> Vec<&Service> {
    let services = state.services().map(AsRef::as_ref);
    services
        .filter(|own| is_ended(state, own, |task| task.node == Some(node)))
        .collect()
}

/// Returns the services whose tasks end in a restore of `volume`, or with `is_move`, in a move.
pub(crate) fn ended_with<'a>(state: &'a State, volume: &Volume, is_move: bool) -> Vec<&'a Service> {
    let names = volume_services(state, volume);
    let users = names.iter().filter_map(|name| state.service_named(name));
    let group = ServiceGroup::of_volume(state, &volume.name).filter(|_| is_move);
    let members = group.iter().flat_map(ServiceGroup::services);

    let all = users.map(AsRef::as_ref).chain(members);
    all.filter(|own| is_ended(state, own, |task| task.node == volume.body.home))
        .collect()
}

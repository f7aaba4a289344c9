//! The services and tasks that use a volume.

use std::sync::Arc;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, Slot,
    anonymous::{generation, inherited_prefix},
    object::{Service, Task, TaskSlot, Volume},
    spec::VolumePolicy,
};

use super::{
    mounts::{self, next_task},
    nodes::{copy_on, is_drained},
};
use crate::schedule::Request;

/// A slot of a service whose current spec mounts a volume.
#[derive(Clone)]
pub(crate) struct User<'a> {
    pub(crate) service: &'a Service,
    pub(crate) policy: VolumePolicy,
    pub(crate) request: Request,
    pub(crate) volumes: Vec<String>,
}

impl<'a> User<'a> {
    pub(crate) fn new(state: &State, service: &'a Service, slot: Slot) -> Self {
        let next_task = next_task(service, slot);
        Self {
            service,
            policy: state.volume_policy(&service.spec),
            request: Request::of(&next_task),
            volumes: mounts::names(&next_task).collect(),
        }
    }
}

/// Returns the recorded users of `volume` that still exist.
pub(crate) fn recorded_services<'a>(
    state: &'a State,
    volume: &'a Volume,
) -> impl Iterator<Item = &'a Arc<Service>> {
    let names = volume.body.users.keys();
    names.filter_map(|name| state.service_named(name))
}

/// Returns the recorded users of `volume` that still mount it.
fn current_users<'a>(state: &'a State, volume: &Volume) -> impl Iterator<Item = User<'a>> {
    let recorded = volume.body.users.iter();
    recorded
        .filter_map(|(name, slot)| Some(User::new(state, state.service_named(name)?, *slot)))
        .filter(|user| user.volumes.contains(&volume.name))
}

/// Returns the recorded users of `volume` that still mount it and follow its home.
pub(crate) fn users<'a>(state: &'a State, volume: &Volume) -> Vec<User<'a>> {
    let users = current_users(state, volume);
    users
        .filter(|user| user.policy != VolumePolicy::Any)
        .collect()
}

/// Returns the names of the services that have used `volume` and still mount it.
pub fn volume_services(state: &State, volume: &Volume) -> Vec<String> {
    if volume.extensions.host_path.is_some() {
        return volume.body.users.keys().cloned().collect();
    }

    let users = current_users(state, volume);
    let services = users
        .map(|user| user.service)
        .chain(anonymous_user(state, volume));
    services.map(|service| service.spec.name.clone()).collect()
}

/// Returns the service whose task uses `volume` for its anonymous volumes, or waits for it.
fn anonymous_user<'a>(state: &'a State, volume: &Volume) -> Option<&'a Service> {
    generation(&volume.name)?;
    let heir = || {
        state.services().find(|service| {
            inherited_prefix(&service.spec.labels)
                .is_some_and(|prefix| volume.name.starts_with(&prefix))
        })
    };
    let service: &Service = state
        .service_named(volume.body.users.keys().next()?)
        .or_else(heir)?;
    let mut wanted = state
        .tasks_of(service.id)
        .filter(|task| task.desired.wants_run());
    let is_used = wanted.any(|task| match task.anonymous_volume() {
        Some(name) => name == volume.name,
        None => volume.name.starts_with(&task.anonymous_prefix()),
    });
    (is_used || idle_slot(state, service, &volume.name).is_some()).then_some(service)
}

/// Returns the slot of `service` that has no task, and whose next one inherits the volume `name`.
pub(crate) fn idle_slot(state: &State, service: &Service, name: &str) -> Option<Slot> {
    let (number, own) = name
        .strip_prefix(&service.anonymous_prefix())?
        .split_once('.')?;
    let (slot, prefix) = (Slot(number.parse().ok()?), name.strip_suffix(own)?);

    let mut tasks = state.tasks_in_slot(service.id, &TaskSlot::Slot(slot));
    let mut reported = state
        .nodes()
        .flat_map(|node| node.description.extensions.volumes.keys());
    let is_idle = tasks.all(|task| task.status.state.is_terminal())
        && !reported.any(|other| other.starts_with(prefix) && other.as_str() > name);
    is_idle.then_some(slot)
}

/// Returns the user of an anonymous volume on a drained node that has no task to follow.
pub(crate) fn stranded_user<'a>(state: &'a State, volume: &Volume) -> Option<User<'a>> {
    let home = state
        .node(&volume.body.home?)
        .filter(|home| is_drained(home))?;
    copy_on(home, &volume.name)?;

    let service = anonymous_user(state, volume)?;
    let user = User::new(state, service, idle_slot(state, service, &volume.name)?);
    (user.policy != VolumePolicy::Any).then_some(user)
}

/// Returns the tasks on `node` that mount the volume and have not ended.
pub(crate) fn tasks_using<'a>(
    state: &'a State,
    node: NodeId,
    name: &'a str,
) -> impl Iterator<Item = &'a Arc<Task>> {
    state.possible_volume_tasks(name).filter(move |task| {
        task.node == Some(node) && mounts::used(task).any(|mounted| mounted == name)
    })
}

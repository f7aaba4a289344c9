//! Gives a single replica with data the same host name in all of its tasks. Programs such as
//! RabbitMQ store their data under that name.
//!
//! A new service is named after itself, without its stack, so a copy of its data works in any
//! project. A service whose task already has data keeps that task's name instead. The records of
//! its data remember such a name while the service has no task.

use std::{cmp::Reverse, sync::Arc};

use shoal_raft_store::{Change, State};
use shoal_types::{
    Desired, Slot, TaskState,
    database::Database,
    fork,
    object::{Homes, Service, Task, TaskSlot, Volume, kind},
    spec::{Mount, MountKind, ServiceMode, stack_of},
};

use super::{copies::split::has_started, mounts, placement::anonymous, sets::host_paths};

/// The length of a label in DNS.
const MAX_LENGTH: usize = 63;

/// Returns the host name of the next task in `slot`, unless that task uses its own ID or its spec's.
pub(crate) fn of_next_task(state: &State, service: &Service, slot: &TaskSlot) -> Option<String> {
    if !has_data(state, service) {
        return None;
    }

    let last = last_task(state, service, Some(slot));
    if !is_single(service) {
        // Adding replicas must not separate the first one from its data.
        let name = name_of(last?);
        let is_kept = last.is_some_and(|task| !task.extensions.hostname.is_empty())
            || recorded(state, service).as_ref() == Some(&name);
        return is_kept.then_some(name);
    }

    let earlier = last.map(name_of).or_else(|| recorded(state, service));
    let earlier = earlier.or_else(|| recorded(state, original(state, service)?));
    Some(earlier.unwrap_or_else(|| derived(service)))
}

/// Returns the changes that record the present host name of `service`, unless it can be derived.
pub(crate) fn record(state: &State, service: &Service) -> Vec<Change> {
    if !is_single(service) || !has_data(state, service) {
        return Vec::new();
    }
    let last = last_task(state, service, None).map(name_of);
    let Some(name) = last.filter(|name| *name != derived(service)) else {
        return Vec::new();
    };

    let key = short_name(service);
    let mut changes = Vec::new();
    for volume in volumes(state, service) {
        let mut updated = volume.clone();
        updated
            .extensions
            .hostnames
            .insert(key.to_owned(), name.clone());
        if updated != *volume {
            changes.push(Change::update_named(volume.meta.version, updated.into()));
        }
    }
    if let Some(homes) = homes(state, service) {
        let mut updated = homes.clone();
        updated
            .extensions
            .hostnames
            .insert(key.to_owned(), name.clone());
        if updated != *homes {
            changes.push(Change::update_named(homes.meta.version, updated.into()));
        }
    }
    changes
}

fn is_single(service: &Service) -> bool {
    mounts::is_single(service.spec.mode) && service.spec.extensions.autoscale.is_none()
}

/// Returns whether the service's tasks pass data on, and have no other source for their name.
fn has_data(state: &State, service: &Service) -> bool {
    let (spec, task) = (&service.spec, &service.spec.task);
    let container = &task.container;
    // A client of the API finds its own container by its host name.
    let is_api =
        |mount: &Mount| matches!(&mount.kind, MountKind::Bind(bind) if bind.is_api_socket());
    if !matches!(spec.mode, ServiceMode::Replicated { .. })
        || !container.hostname.is_empty()
        || task.host_network
        || task.extensions.options.network_owner().is_some()
        || container.mounts.iter().any(is_api)
    {
        return false;
    }

    let is_written_volume = |mount: &Mount| {
        !mount.read_only
            && matches!(&mount.kind, MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } if !name.is_empty())
    };
    // A database's image declares a volume, which its node reports only after the first start.
    container.mounts.iter().any(is_written_volume)
        || host_paths::writes_host_path(task)
        || (spec.extensions.compose && Database::of_image(&container.image).is_some())
        || anonymous::are_exclusive(state, service)
}

/// Returns the newest task of `slot`, or of the first slot, that has run under a name which its
/// spec did not set.
fn last_task<'a>(state: &'a State, service: &Service, slot: Option<&TaskSlot>) -> Option<&'a Task> {
    let tasks: Vec<_> = match slot {
        Some(slot) => state.tasks_in_slot(service.id, slot).collect(),
        None => state.tasks_of(service.id).collect(),
    };
    let tasks = tasks.into_iter().filter(|task| {
        has_started(task)
            && task.desired != Desired::Remove
            && task.spec.container.hostname.is_empty()
            && !task.spec.host_network
    });
    // A newer task may have been stopped before it started.
    tasks
        .max_by_key(|task| {
            (
                Reverse(&task.slot),
                task.status.state == TaskState::Running,
                task.meta.created_at,
            )
        })
        .map(|task| &**task)
}

fn name_of(task: &Task) -> String {
    match task.extensions.hostname.as_str() {
        "" => task.id.container().short().to_owned(),
        name => name.to_owned(),
    }
}

fn recorded(state: &State, service: &Service) -> Option<String> {
    let volumes = volumes(state, service).map(|volume| &volume.extensions);
    let mut records = volumes.chain(homes(state, service).map(|homes| &homes.extensions));
    records.find_map(|record| record.hostnames.get(short_name(service)).cloned())
}

fn volumes<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a Volume> + use<'a> {
    let next = mounts::next_task(service, Slot(1));
    let named = mounts::names(&next).filter_map(|name| state.volume(&name));
    let prefix = service.anonymous_prefix();
    let all: Vec<_> = named.chain(state.volumes_with_prefix(&prefix)).collect();
    all.into_iter().map(|volume| &**volume)
}

/// Returns the record of the stack's host paths, if the service writes to one.
fn homes<'a>(state: &'a State, service: &Service) -> Option<&'a Homes> {
    let homes = state.get_by_name::<kind::Homes>(stack_of(&service.spec.labels)?)?;
    host_paths::writes_host_path(&service.spec.task).then_some(homes)
}

/// Returns the service whose data a fork or a rename has copied for `service`.
fn original<'a>(state: &'a State, service: &Service) -> Option<&'a Service> {
    let labels = &service.spec.labels;
    let stack = stack_of(labels)?;
    let is_twin = |other: &&Arc<Service>| short_name(other) == short_name(service);

    let found = if let Some(source) = fork::source_of(labels) {
        let mut services = state.services_in_stack(source);
        services.find(is_twin).map(|other| other.id)
    } else {
        let mut services = crate::projects::holds::predecessors(state, stack);
        volumes(state, service).next()?;
        services
            .find(|other| short_name(other) == short_name(service))
            .map(|other| other.id)
    };
    state.service(&found?).map(|other| &**other)
}

fn short_name(service: &Service) -> &str {
    let name = service.spec.name.as_str();
    let rest = stack_of(&service.spec.labels).and_then(|stack| name.strip_prefix(stack));
    rest.and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
}

/// Stored data depends on this name.
fn derived(service: &Service) -> String {
    let name = short_name(service).replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    let name = format!("{name:.MAX_LENGTH$}");
    name.trim_matches('-').to_owned()
}

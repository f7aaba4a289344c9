//! The volumes that a spec or a task names, and which of them it may claim.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    Slot, TaskId, host_path,
    object::{EndpointAtBirth, NodeDescription, Service, Task, TaskSlot},
    spec::{Mount, MountKind, Protect, ServiceMode, ServiceSpec, TaskSpec, VolumePolicy},
    template::{self, Scope},
};

/// Returns the name and its scope, if `mount` is a plain local volume whose name is the same on every node.
fn named(mount: &Mount) -> Option<(&str, Scope)> {
    let MountKind::Volume {
        name,
        driver_options,
        ..
    } = &mount.kind
    else {
        return None;
    };
    let scope = template::scope(name);
    let is_plain = !name.is_empty() && driver_options.is_empty() && !host_path::is_reserved(name);
    (is_plain && scope != Scope::Task).then_some((name.as_str(), scope))
}

pub(crate) fn has_named_volumes(spec: &TaskSpec) -> bool {
    let mut mounts = spec.container.mounts.iter();
    mounts.any(|mount| named(mount).is_some())
}

pub(super) fn has_slot_volumes(spec: &TaskSpec) -> bool {
    let mut mounts = spec.container.mounts.iter();
    mounts.any(|mount| matches!(named(mount), Some((_, Scope::Slot))))
}

/// Returns whether a service runs at most one task at a time.
pub(super) fn is_single(mode: ServiceMode) -> bool {
    match mode {
        ServiceMode::Replicated { replicas } => replicas <= 1,
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } => max_concurrent == 1 || total_completions <= 1,
        ServiceMode::Global | ServiceMode::GlobalJob => false,
    }
}

/// Returns the name of the volume, if only one task of the service at a time writes to it.
fn claimable(mount: &Mount, mode: ServiceMode) -> Option<&str> {
    let (name, scope) = named(mount)?;
    let is_global = matches!(mode, ServiceMode::Global | ServiceMode::GlobalJob);
    let is_exclusive = is_single(mode) || (scope == Scope::Slot && !is_global);
    (is_exclusive && !mount.read_only).then_some(name)
}

/// Returns the volumes that the tasks of `spec` claim unless its policy is `any`. Templates are not expanded.
pub(crate) fn claimable_volumes(spec: &ServiceSpec) -> Vec<String> {
    let mounts = spec.task.container.mounts.iter();
    let names = mounts.filter_map(|mount| claimable(mount, spec.mode));
    names.map(str::to_owned).collect()
}

/// Returns whether the tasks of `spec` claim a volume in this cluster.
pub(crate) fn claims_volumes(state: &State, spec: &ServiceSpec) -> bool {
    let mounts = spec.task.container.mounts.iter();
    let mut names = mounts.filter_map(|mount| claimable(mount, spec.mode));
    names.any(|name| state.volume(name).is_some() || !has_options(state, name))
        && follows_homes(state, spec)
}

/// Returns whether the tasks of `spec` go to the homes of their volumes.
pub(crate) fn follows_homes(state: &State, spec: &ServiceSpec) -> bool {
    state.volume_policy(spec) != VolumePolicy::Any
}

/// Returns whether the tasks of `spec` use the volumes of whichever node they run on.
pub(super) fn is_per_node(state: &State, spec: &ServiceSpec) -> bool {
    matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob) || !follows_homes(state, spec)
}

/// Returns whether the volume was created with mount options on some node, for example to use NFS.
pub(super) fn has_options(state: &State, name: &str) -> bool {
    state.volume_copies(name).any(|(_, copy)| copy.has_options)
}

/// Returns whether the volume needs no home, because a user has created it on shared storage.
pub(super) fn is_remote(state: &State, name: &str) -> bool {
    let Some(home) = state.volume(name).and_then(|volume| volume.body.home) else {
        return has_options(state, name);
    };
    let copy = state
        .node(&home)
        .and_then(|home| home.description.extensions.volumes.get(name));
    copy.is_some_and(|copy| copy.has_options)
}

fn expand(name: &str, task: &Task) -> Option<String> {
    let TaskSlot::Slot(_) = task.slot else {
        return None;
    };
    template::expand(name, task, &NodeDescription::default()).ok()
}

/// Returns the expanded names of the task's volumes. A task of a global service has none.
pub(super) fn names(task: &Task) -> impl Iterator<Item = String> {
    let mounts = task.spec.container.mounts.iter();
    mounts.filter_map(move |mount| expand(named(mount)?.0, task))
}

/// Like [`names`], with the volume that has the task's anonymous volumes.
pub(crate) fn used(task: &Task) -> impl Iterator<Item = String> {
    names(task).chain(task.anonymous_volume())
}

/// Returns the task's volumes that have the same name in all tasks of its service.
pub(super) fn shared_names(task: &Task) -> impl Iterator<Item = String> {
    let named = task.spec.container.mounts.iter().filter_map(named);
    named
        .filter(|(_, scope)| *scope == Scope::Service)
        .filter_map(move |(name, _)| template::expand(name, task, &NodeDescription::default()).ok())
}

/// Like [`names`], and tells for each volume whether the task may claim it.
pub(super) fn claimable_by_name(task: &Task, mode: ServiceMode) -> BTreeMap<String, bool> {
    let mut volumes: BTreeMap<String, bool> = BTreeMap::new();
    for mount in &task.spec.container.mounts {
        if let Some(name) = named(mount).and_then(|(name, _)| expand(name, task)) {
            // A protected volume has one copy, even if several tasks share it.
            *volumes.entry(name).or_default() |=
                claimable(mount, mode).is_some() || Protect::of_mount(&mount.kind).is_some();
        }
    }
    volumes
}

pub(crate) fn requests_protection(spec: &TaskSpec) -> bool {
    let mut mounts = spec.container.mounts.iter();
    mounts.any(|mount| Protect::of_mount(&mount.kind).is_some())
}

/// Returns the protection that the task's mounts request, by the expanded name of the volume.
pub(super) fn protected(task: &Task) -> BTreeMap<String, Protect> {
    let requests = task.spec.container.mounts.iter().filter_map(|mount| {
        let protect = Protect::of_mount(&mount.kind)?;
        Some((expand(named(mount)?.0, task)?, protect))
    });
    requests.collect()
}

/// Returns a task like the one that the service would create in `slot`.
pub(crate) fn next_task(service: &Service, slot: Slot) -> Task {
    let mut task = Task {
        service_name: service.spec.name.clone(),
        slot: TaskSlot::Slot(slot),
        service_labels: service.spec.labels.clone().into(),
        spec_version: service.spec_version,
        endpoint: EndpointAtBirth {
            mode: service.spec.endpoint.mode,
            ports: service.spec.endpoint.ports.clone(),
        },
        ..Task::new(TaskId::MIN, service.id, service.spec.task.clone())
    };
    task.extensions.compose = service.spec.extensions.compose;
    task
}

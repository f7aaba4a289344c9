//! Which volumes belong together. The sets differ on purpose:
//!
//! | Set | Has the volumes of | Used for | Because |
//! |---|---|---|---|
//! | [`of_tasks`] | the tasks that mount a volume | snapshots | only those tasks pause |
//! | [`of_group`] | the services on one node | moves, replicas | they change nodes together |
//! | [`of_project`] | a project, on all nodes | restore points | its services share one history |
//! | [`of_running_tasks`] | its current tasks | backups without a point | one pause saves all |
//!
//! The first two omit anonymous volumes, which follow their task instead of binding it to a node.

pub(crate) mod host_paths;
pub(crate) mod linked;
pub(crate) mod members;

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{Service, Volume},
    spec::{MountKind, stack_of},
};

use self::{
    linked::VolumeSet,
    members::{Member, ServiceGroup},
};
use super::{directories, mounts, nodes::copy_on, users::tasks_using};

/// Returns `volume`, and the volumes on its home that tasks link to it, even indirectly.
pub(crate) fn of_tasks<'a>(state: &'a State, volume: &'a Volume) -> VolumeSet<'a> {
    VolumeSet::of_all(state, vec![volume], |_| true)
}

/// Like [`of_tasks`], with the other volumes that the volume's `group` has on the same home.
pub(crate) fn of_group<'a>(
    state: &'a State,
    volume: &'a Volume,
    group: Option<&ServiceGroup<'a>>,
) -> VolumeSet<'a> {
    match (group, volume.body.home) {
        (Some(group), Some(home)) => group.cargo(state, home),
        _ => of_tasks(state, volume),
    }
}

/// Like [`of_tasks`], from the tasks that are on `home` now instead of the specs.
pub(crate) fn of_running_tasks(state: &State, home: NodeId, name: &str) -> BTreeSet<String> {
    let (mut set, mut unvisited) = (BTreeSet::new(), vec![name.to_owned()]);
    while let Some(name) = unvisited.pop() {
        if !set.contains(&name) {
            unvisited.extend(tasks_using(state, home, &name).flat_map(|task| mounts::used(task)));
            set.insert(name);
        }
    }
    set
}

/// Returns the volumes with a record and data that the project's services use, even without tasks.
pub(crate) fn of_project(state: &State, stack: &str) -> BTreeSet<String> {
    let services = state.services_in_stack(stack);
    services
        .flat_map(|service| of_service(state, service))
        .collect()
}

/// Returns the project that uses the volume. Of several, it prefers the one in the volume's name,
/// and then the one that declares it or writes to it.
pub(crate) fn project_of(state: &State, volume: &str) -> Option<String> {
    let is_named = |stack: &str| volume.starts_with(&format!("{stack}_"));
    let directory = state
        .volume(volume)
        .filter(|own| own.extensions.host_path.is_some());
    let writers = directory.into_iter().flat_map(|own| own.body.users.keys());

    writers
        .filter_map(|name| state.service_named(name))
        .chain(state.possible_volume_services(volume))
        .filter(|service| of_service(state, service).contains(volume))
        .filter_map(|service| {
            let stack = stack_of(&service.spec.labels)?;
            Some((is_named(stack), ownership(service, volume), stack))
        })
        .max()
        .map(|(.., stack)| stack.to_owned())
}

/// Returns whether the service declares the volume rather than as external, and whether it writes.
fn ownership(service: &Service, volume: &str) -> Option<(bool, bool)> {
    let mounts = service.spec.task.container.mounts.iter();
    let uses = mounts.filter_map(|mount| match &mount.kind {
        MountKind::Volume { name, labels, .. } if name == volume => {
            Some((stack_of(labels).is_some(), !mount.read_only))
        }
        _ => None,
    });
    uses.max()
}

fn of_service(state: &State, service: &Service) -> BTreeSet<String> {
    if service.spec.is_one_off() {
        return BTreeSet::new();
    }

    let named = Member::new(state, service).volumes(state).into_keys();
    named
        .chain(newest_anonymous(state, service))
        .chain(directories::of_service(state, service).map(|(volume, _)| volume.name.clone()))
        .filter(|name| state.volume(name).is_some_and(|v| v.body.must_exist()))
        .collect()
}

/// Returns each slot's newest generation of anonymous volumes. No task uses an earlier one again.
fn newest_anonymous(state: &State, service: &Service) -> Vec<String> {
    let prefix = service.anonymous_prefix();
    let names = state
        .volumes_with_prefix(&prefix)
        .map(|volume| &volume.name);
    let by_slot: BTreeMap<_, _> = names
        .filter_map(|name| Some((name.rsplit_once('.')?.0, name)))
        .collect();
    by_slot.into_values().cloned().collect()
}

/// Returns the other volumes that the tasks of `volume` use with it.
pub(crate) fn companions(state: &State, volume: &Volume) -> Vec<String> {
    let mut names = of_tasks(state, volume).names();
    names.retain(|name| *name != volume.name);
    names
}

/// Returns the epochs of the images among `volume` and its companions.
pub(crate) fn images_with(state: &State, volume: &Volume) -> BTreeMap<String, u64> {
    let home = volume.body.home.and_then(|home| state.node(&home));
    let images = of_tasks(state, volume)
        .volumes
        .into_iter()
        .filter(|volume| {
            let copy = home.and_then(|home| copy_on(home, &volume.name));
            // Reports lag, and a snapshot must fail rather than leave out an image.
            let protect = volume.extensions.protect.as_ref();
            let is_expected =
                volume.body.has_data && protect.is_some_and(|protect| protect.is_image());
            copy.map_or(is_expected, |copy| copy.is_image)
        });
    images.map(|v| (v.name.clone(), v.body.epoch)).collect()
}

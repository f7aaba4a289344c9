//! Records the facts about volumes that must outlast their source: the specs of a stack that is
//! removed, or the report of a node that is removed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::{Change, State};
use shoal_types::{
    anonymous::prefix_in,
    object::{Cluster, Service, Volume},
    spec::{MountKind, stack_of},
};

use super::{needs, nodes::copy_on, placement::anonymous::copies};
use crate::projects::holds;

/// Returns the changes that bring the marks of all volumes up to date.
pub(crate) fn update(state: &State) -> Vec<Change> {
    let undone: BTreeSet<&str> = state
        .projects()
        .map(|project| project.name.as_str())
        .filter(|stack| holds::is_undone(state, stack))
        .collect();

    let change = |volume: &Volume| {
        let mut extensions = volume.extensions.clone();
        // A removed node takes its report with it.
        let home = volume.body.home.and_then(|home| state.node(&home));
        if let Some(copy) = home.and_then(|home| copy_on(home, &volume.name)) {
            extensions.is_expendable = prefix_in(&volume.name).is_some() && copy.is_expendable();
        }
        if !undone.is_empty() || extensions.undone_in.is_some() {
            extensions.undone_in = undone_in(state, volume, &undone);
        }

        (extensions != volume.extensions).then(|| {
            let updated = Volume {
                extensions,
                ..volume.clone()
            };
            Change::update_named(volume.meta.version, updated.into())
        })
    };
    let volumes = state.volumes().filter_map(|volume| change(volume));
    volumes.chain(update_external(state)).collect()
}

/// The cluster stores these marks, because a volume without a home has no record. NFS volumes and
/// those of global services are examples.
fn update_external(state: &State) -> Option<Change> {
    let stored = state.cluster()?;
    let mut marks = stored.extensions.external_volumes.clone();
    for ((stack, name), is_external) in declarations(state) {
        if is_external {
            marks
                .entry(stack.to_owned())
                .or_default()
                .insert(name.to_owned());
        } else if let Some(names) = marks.get_mut(stack) {
            names.remove(name);
        }
    }
    marks.retain(|_, names| {
        names.retain(|name| exists(state, name));
        !names.is_empty()
    });

    (marks != stored.extensions.external_volumes).then(|| {
        let mut cluster = Box::new(Cluster::clone(stored));
        cluster.extensions.external_volumes = marks;
        let version = stored.meta.version;
        Change::UpdateCluster { version, cluster }
    })
}

/// Returns whether a volume has this name, or may have been created from this template.
fn exists(state: &State, name: &str) -> bool {
    match name.split_once("{{") {
        Some((prefix, _)) => copies(state, prefix).next().is_some(),
        None => state.volume(name).is_some() || state.volume_copies(name).next().is_some(),
    }
}

/// Returns for each stack and each volume that it mounts whether it declares the volume as external.
fn declarations(state: &State) -> BTreeMap<(&str, &str), bool> {
    let mut all = BTreeMap::new();
    for spec in state.services().map(|service| &service.spec) {
        let Some(stack) = stack_of(&spec.labels).filter(|_| !spec.is_one_off()) else {
            continue;
        };
        for mount in &spec.task.container.mounts {
            if let MountKind::Volume { name, labels, .. } = &mount.kind {
                *all.entry((stack, name.as_str())).or_default() |= stack_of(labels) != Some(stack);
            }
        }
    }
    all
}

/// The mark outlasts the stopped services, and ends when the data is used again or given up.
fn undone_in(state: &State, volume: &Volume, undone: &BTreeSet<&str>) -> Option<String> {
    let earlier = volume.extensions.undone_in.as_deref();
    let Some(home) = state.node(&volume.body.home?) else {
        return earlier.map(str::to_owned);
    };

    let users: Vec<&Service> = state
        .possible_volume_services(&volume.name)
        .map(|service| &**service)
        .filter(|service| needs::uses(state, service, home, &volume.name))
        .collect();
    if users.iter().any(|service| !service.is_held()) {
        return None;
    }
    let mut stacks = users
        .iter()
        .filter_map(|service| stack_of(&service.spec.labels));
    stacks
        .find(|stack| undone.contains(stack))
        .or(earlier)
        .map(str::to_owned)
}

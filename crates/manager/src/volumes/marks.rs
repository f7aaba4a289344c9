//! Records in a volume what protects it from its stack's removal. The specs that show this are
//! gone once the services have been removed.

use std::collections::{BTreeMap, BTreeSet};

use shoal_raft_store::{Change, State};
use shoal_types::{
    object::{Service, Volume},
    spec::{MountKind, stack_of},
};

use super::needs;
use crate::projects::held;

/// Returns the changes that bring the marks of all volumes up to date.
pub(crate) fn update(state: &State) -> Vec<Change> {
    let declarations = declarations(state);
    let undone: BTreeSet<&str> = state
        .services()
        .filter(|service| held::is_undone(state, service))
        .filter_map(|service| stack_of(&service.spec.labels))
        .collect();

    let change = |volume: &Volume| {
        let mut extensions = volume.extensions.clone();
        for (stack, is_external) in declarations.get(volume.name.as_str()).into_iter().flatten() {
            if *is_external {
                extensions.external_in.insert((*stack).to_owned());
            } else {
                extensions.external_in.remove(*stack);
            }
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
    state
        .volumes()
        .filter_map(|volume| change(volume))
        .collect()
}

/// Returns for each volume the stacks that mount it, and whether they declare it as external.
fn declarations(state: &State) -> BTreeMap<&str, BTreeMap<&str, bool>> {
    let mut all = BTreeMap::<&str, BTreeMap<&str, bool>>::new();
    for spec in state.services().map(|service| &service.spec) {
        let Some(stack) = stack_of(&spec.labels).filter(|_| !spec.is_one_off()) else {
            continue;
        };
        for mount in &spec.task.container.mounts {
            if let MountKind::Volume { name, labels, .. } = &mount.kind {
                let stacks = all.entry(name).or_default();
                *stacks.entry(stack).or_default() |= stack_of(labels) != Some(stack);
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
    if users.iter().any(|service| !held::is_held(&service.spec)) {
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

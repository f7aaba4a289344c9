//! Records in each volume which services last wrote to it. Unlike a project's facts, this outlives
//! the removal of the project.

use std::collections::BTreeMap;

use shoal_raft_store::{Change, State};
use shoal_types::{
    behavior::Writer,
    database::BASE_LABEL,
    object::{Activity, Service, Volume},
    spec::MountKind,
};

use crate::{projects::deployments::facts, routing::is_running};

const MAX_WRITERS: usize = 8;

/// Returns the volumes that `service` can write to, each with its target and subpath.
fn written<'a>(
    state: &'a State,
    service: &'a Service,
) -> impl Iterator<Item = (&'a Volume, &'a str, &'a str)> {
    service
        .spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only)
        .filter_map(|mount| {
            let MountKind::Volume { name, subpath, .. } = &mount.kind else {
                return None;
            };
            Some((
                &**state.volume(name)?,
                mount.target.to_str()?.trim_end_matches('/'),
                subpath.as_str(),
            ))
        })
}

/// Returns the changes that record the running services of `stack` in their volumes.
pub(crate) fn update(state: &State, stack: &str) -> Vec<Change> {
    let mut updated = BTreeMap::<&str, Volume>::new();
    let services = state.services_in_stack(stack).filter(|own| {
        own.spec.extensions.compose && !own.spec.mode.is_job() && !own.spec.is_one_off()
    });

    for service in services.filter(|_| state.fork_of(stack).is_none()) {
        let (name, container) = (&service.spec.name, &service.spec.task.container);
        if !state
            .tasks_of(service.id)
            .any(|task| is_running(state, task) && task.spec.container.image == container.image)
        {
            continue;
        }

        let baseline = facts::of(state, stack).and_then(|facts| facts.services.get(name));
        for (volume, target, subpath) in
            written(state, service).filter(|(volume, ..)| volume.activity() == Activity::Idle)
        {
            let writers = &mut updated
                .entry(&volume.name)
                .or_insert_with(|| volume.clone())
                .extensions
                .writers;
            // A sidecar that only mounts the volume must not erase its database.
            let has_it_open = baseline
                .and_then(|own| own.behavior.mounts.get(target))
                .is_some_and(|own| !own.directories.is_empty());
            let is_replaced = |old: &Writer| {
                (old.service == *name && old.subpath == subpath)
                    || (state.service_named(&old.service).is_none()
                        && (old.target == target
                            || old.usage.directories.is_empty()
                            || has_it_open))
            };
            let old = writers
                .iter()
                .find(|old| is_replaced(old) && old.target == target)
                .cloned()
                .unwrap_or_default();
            writers.retain(|old| !is_replaced(old));

            let image = service
                .spec
                .labels
                .get(BASE_LABEL)
                .unwrap_or(&container.image)
                .clone();
            let traits = baseline
                .filter(|own| own.image == container.image)
                .map(|own| own.behavior.image.clone());
            let usage = baseline
                .and_then(|own| own.behavior.mounts.get(target))
                .filter(|own| own.source.split('/').next() == Some(&volume.name));
            writers.push(Writer {
                stack: stack.to_owned(),
                service: name.clone(),
                target: target.to_owned(),
                subpath: subpath.to_owned(),
                traits: traits
                    .or_else(|| (old.image == image).then_some(old.traits))
                    .unwrap_or_default(),
                usage: usage.cloned().unwrap_or(old.usage),
                image,
            });
            writers.sort_by(|a, b| (&a.service, &a.target).cmp(&(&b.service, &b.target)));
            writers.truncate(MAX_WRITERS);
        }
    }

    let changed = updated
        .into_values()
        .filter(|new| state.volume(&new.name).is_some_and(|old| **old != *new));
    changed
        .map(|volume| Change::update_named(volume.meta.version, volume.into()))
        .collect()
}

/// Returns the writers whose place `service` has taken, possibly under another name.
pub(super) fn predecessors<'a>(
    state: &'a State,
    stack: &'a str,
    service: &'a Service,
) -> impl Iterator<Item = &'a Writer> {
    written(state, service).filter_map(move |(volume, target, _)| {
        let mut own = volume
            .extensions
            .writers
            .iter()
            .filter(|old| old.stack == stack && !old.usage.source.is_empty());
        own.find(|old| {
            old.service == service.spec.name
                || (old.target == target && state.service_named(&old.service).is_none())
        })
    })
}

/// Returns the removed writers from `stack`, each with its volume.
pub fn removed<'a>(
    state: &'a State,
    stack: &'a str,
) -> impl Iterator<Item = (&'a str, &'a Writer)> {
    state
        .volumes()
        .filter(|volume| volume.body.home.is_some())
        .flat_map(move |volume| {
            let own = volume.extensions.writers.iter().filter(move |own| {
                own.stack == stack && state.service_named(&own.service).is_none()
            });
            own.map(|own| (volume.name.as_str(), own))
        })
}

/// Returns the volumes whose default name fits both `stack` and the other stack that has written
/// them, each with that stack. `a_b_data` can be `data` of `a_b`, or `b_data` of `a`.
pub fn ambiguous<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    state.volumes().filter_map(move |volume| {
        let (name, writers) = (volume.name.as_str(), &volume.extensions.writers);
        let fits = |stack: &str| {
            name.strip_prefix(stack)
                .is_some_and(|key| key.starts_with('_'))
        };
        if !fits(stack) || volume.body.home.is_none() {
            return None;
        }

        let other = writers.iter().find(|own| fits(&own.stack))?;
        (other.stack != stack).then_some((name, other.stack.as_str()))
    })
}

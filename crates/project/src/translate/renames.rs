//! Recognises a renamed service, so that it replaces its predecessor instead of running beside it.

use std::collections::BTreeMap;

use shoal_api_types::wire::{DataEntry, Service, ServiceSpec, Variable};
use shoal_compose::variables::uses::environment;
use shoal_types::anonymous::{INHERITED_LABEL, inherited_prefix, prefix_in};

use super::route_order;
use crate::{
    error::{Error, Result},
    model::{
        desired::Desired,
        existing::Snapshot,
        places::{Storage, prefix_of, with_volumes_of},
        pre_start,
        program::{command, has_same_image},
        spec::routes,
        stack::Stack,
        step::{Plan, Step},
    },
};

/// How a service of the files relates to one that is no longer in them, weakest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    /// It has the same image, but other data or none in its place.
    Similar,
    /// It would open data that the old service had for itself, but it runs another program.
    Rival,
    /// It has the same image and command, and the old service has anonymous volumes.
    SameProgram,
    /// It has the old service's route or port, or its program and data.
    Successor,
}

/// `before` has all running services, with the labels of [`with_volumes_of`].
fn likeness(
    old: &ServiceSpec,
    new: &ServiceSpec,
    before: &[ServiceSpec],
    storage: &Storage,
) -> Option<Likeness> {
    let has_port = old.ports().iter().any(|port| {
        port.published_port != 0
            && port.publish_mode != "host"
            && new.ports().iter().any(|other| {
                other.published_port == port.published_port
                    && other.protocol_and_mode() == port.protocol_and_mode()
            })
    });
    if has_port || route_order::conflict(&routes(old), &routes(new)) {
        return Some(Likeness::Successor);
    }

    let same_image = has_same_image(old, new);
    let same_program = same_image && command(old) == command(new);
    let wanted = storage.written(new);
    let by_place = storage.written(old).into_iter().filter_map(|place| {
        let shared = wanted.iter().find(|other| other.path() == place.path());
        let same_target = wanted.iter().any(|other| other.target == place.target);
        // The services of an application share their uploads, and a backup job has another image.
        let mut peers = before.iter().filter(|other| {
            other.name != old.name && !other.mode.is_job() && has_same_image(old, other)
        });
        let is_exclusive = !peers.any(|other| {
            storage
                .written(other)
                .iter()
                .any(|own| own.path() == place.path() && own.target == place.target)
        });

        match shared {
            Some(_) if same_program && (is_exclusive || environment(old) == environment(new)) => {
                Some(Likeness::Successor)
            }
            Some(shared) => (is_exclusive
                && !new.mode.is_job()
                && (same_image || shared.target == place.target))
                .then_some(Likeness::Rival),
            None if place.is_anonymous && same_program => Some(Likeness::SameProgram),
            None => (same_image
                && (same_target || place.is_anonymous || (same_program && is_exclusive)))
                .then_some(Likeness::Similar),
        }
    });
    by_place.max()
}

/// Pairs each `obsolete` service with the most similar of the `created` ones. Anonymous volumes go
/// only to a service that has no equally good competitor.
pub(crate) fn pairs<'a>(
    obsolete: &[&'a ServiceSpec],
    created: &[&'a ServiceSpec],
    before: &[ServiceSpec],
    storage: &Storage,
) -> Vec<(&'a ServiceSpec, &'a ServiceSpec, Likeness)> {
    let mut all = Vec::new();
    for &old in obsolete.iter().filter(|old| !pre_start::is_job(old)) {
        for &new in created {
            let has_same_variables = environment(old) == environment(new);
            all.extend(
                likeness(old, new, before, storage)
                    .map(|likeness| (old, new, (likeness, has_same_variables))),
            );
        }
    }

    let best = obsolete.iter().filter_map(|old| {
        let &(old, new, rank) = all
            .iter()
            .filter(|pair| pair.0.name == old.name)
            .max_by_key(|pair| pair.2)?;
        let competitors = all
            .iter()
            .filter(|pair| (pair.0.name == old.name || pair.1.name == new.name) && pair.2 >= rank);
        let is_unclear = rank.0 == Likeness::SameProgram && competitors.count() > 1;
        Some((
            old,
            new,
            if is_unclear {
                Likeness::Similar
            } else {
                rank.0
            },
        ))
    });
    best.collect()
}

/// Sets [`Desired::renamed`], and passes anonymous volumes on. Fails
/// if a service that stays would share its data with one that may be its successor.
pub(crate) fn apply(
    desired: &mut Desired,
    services: &[Service],
    storage: &Storage,
    prunes: bool,
) -> Result {
    let find = |name: &str| services.iter().find(|service| service.spec.name == name);
    let before: Vec<_> = services
        .iter()
        .map(|old| with_volumes_of(old.spec.clone(), Some(old)))
        .collect();
    let obsolete: Vec<_> = before
        .iter()
        .filter(|old| desired.is_obsolete(&old.name))
        .collect();
    let created: Vec<_> = desired
        .specs()
        .filter(|new| find(&new.name).is_none())
        .collect();
    // Some users deploy the parts of one stack from separate files.
    let is_same_project =
        prunes || created.len() < desired.services.len() || created.len() == obsolete.len();

    let mut renamed = BTreeMap::new();
    for (old, new, likeness) in pairs(&obsolete, &created, &before, storage) {
        let (old, new) = (&old.name, &new.name);
        match likeness {
            Likeness::Rival if !prunes => {
                return Err(Error::message(format!(
                    "{new} would write to the data of {old}, which still runs but is no longer in the Compose files. \
                     If {new} replaces it, pass --prune. Otherwise add {old} to the files again. Nothing was deployed"
                )));
            }
            Likeness::Similar => continue,
            Likeness::SameProgram if !is_same_project => continue,
            Likeness::Rival | Likeness::SameProgram | Likeness::Successor => {}
        }
        renamed.insert(old.clone(), new.clone());
    }

    for spec in desired.services.iter_mut().map(|new| &mut new.spec) {
        let prefix = if let Some(current) = find(&spec.name) {
            spec.labels.remove(INHERITED_LABEL);
            current.spec.labels.get(INHERITED_LABEL).cloned()
        } else {
            let mut predecessors = services
                .iter()
                .filter(|old| renamed.get(&old.spec.name) == Some(&spec.name));
            let owner = predecessors
                .find(|old| storage.has_anonymous_volumes(old) && has_same_image(&old.spec, spec));
            owner
                .and_then(prefix_of)
                .or_else(|| left_for(spec, storage))
        };
        spec.labels
            .extend(prefix.map(|prefix| (INHERITED_LABEL.to_owned(), prefix)));
    }
    desired.renamed = renamed;
    Ok(())
}

/// Returns the prefix of the anonymous volumes that wait for a service of this name: it was pruned
/// by mistake, or its rename was interrupted.
fn left_for(spec: &ServiceSpec, storage: &Storage) -> Option<String> {
    let own = storage
        .detached()
        .filter(|entry| entry.service == spec.name && !entry.is_accepted);
    own.filter_map(|entry| prefix_in(&entry.source))
        .last()
        .map(str::to_owned)
}

/// Fails if a renamed service would lose a variable that is stored for its old name.
pub(crate) fn check_variables(desired: &Desired, stack: &Stack<'_>, stored: &[Variable]) -> Result {
    let mut errors = Vec::new();
    for (old, new) in &desired.renamed {
        let of = |service: &str| -> Vec<&str> {
            stored
                .iter()
                .filter(|v| stack.scope(&v.spec.service) == service)
                .map(|v| v.spec.name.as_str())
                .collect()
        };
        let key = new.strip_prefix(&stack.scope("")).unwrap_or(new);
        errors.extend(of(old).into_iter().filter(|name| !of(new).contains(name)).map(|name| Error::message(format!(
            "{new} replaces {old}, but would lose {name}, which is stored for the old name. Store it with: shoal project env set --stage --service {key} {name}"
        ))));
    }
    Error::all(errors)
}

/// Returns the entries by which either service finds the anonymous volumes that `plan` passes on,
/// if the client stops between the removal and the creation.
pub(crate) fn handovers(plan: &Plan, storage: &Storage) -> Vec<DataEntry> {
    let owners: Vec<_> = plan
        .steps
        .iter()
        .filter_map(|step| match step {
            Step::Remove(old) => Some((&old.spec.name, prefix_of(old)?)),
            Step::Submit(new) if new.old.is_none() => {
                Some((&new.spec.name, inherited_prefix(&new.spec.labels)?))
            }
            _ => None,
        })
        .collect();

    let passed = owners.iter().filter(|(name, prefix)| {
        owners
            .iter()
            .any(|other| other.0 != *name && other.1 == *prefix)
    });
    passed
        .filter_map(|&(name, ref prefix)| {
            Some(DataEntry {
                source: storage.slots(prefix).next()?.clone(),
                // The cluster keeps one entry for each part of a volume.
                subpath: name.clone(),
                service: name.clone(),
                ..DataEntry::default()
            })
        })
        .collect()
}

/// Returns the waits for the tasks of removed services whose data a service of `plan` may open.
pub(crate) fn pending_stops(plan: &Plan, now: &Snapshot) -> Plan {
    let orphans = now.tasks.iter().filter(|task| {
        !task.status.state.is_terminal()
            && now
                .services
                .iter()
                .all(|service| service.id != task.service_id)
    });
    let services = orphans.map(|task| Service {
        id: task.service_id.clone(),
        spec: ServiceSpec {
            name: task.service_id.clone(),
            task_template: task.spec.clone(),
            ..ServiceSpec::default()
        },
        ..Service::default()
    });

    let storage = Storage::default();
    let shares_data = |old: &Service| {
        plan.steps.iter().any(|step| match step {
            Step::Submit(new) if new.old.is_none() => {
                let wanted = storage.written(&new.spec);
                new.spec.labels.contains_key(INHERITED_LABEL)
                    || storage
                        .written(&old.spec)
                        .iter()
                        .any(|place| wanted.iter().any(|other| other.path() == place.path()))
            }
            _ => false,
        })
    };
    let steps = services
        .filter(shares_data)
        .map(|old| Step::AwaitStop(Box::new(old)));
    Plan {
        steps: steps.collect(),
        ..Plan::default()
    }
}

//! `shoal deploy --rollback`: computes the steps that restore a recorded deployment.
//!
//! Services return to the volumes that the deployment used. No data is restored or deleted.

use shoal_api_types::{
    convert::options,
    wire::{Mount, ServiceSpec},
};

use crate::{
    error::{Error, Result},
    model::{
        changes,
        desired::{Desired, DesiredService},
        existing::Snapshot,
        history::{History, Record},
        places::Storage,
        spec::{holds_data, is_compose, mounts},
        step::{Plan, Step, Submission, Until},
    },
    translate::{host_paths, migrated::edits, renames, route_order},
};

/// Returns the steps, and the names of the record's services in the order of those steps.
pub fn plan(record: &Record, history: &History, now: &Snapshot) -> Result<(Plan, Vec<String>)> {
    let services = record.services.iter().map(|spec| DesiredService {
        spec: spec.clone(),
        ..DesiredService::default()
    });
    let mut desired = Desired {
        services: services.collect(),
        ..Desired::default()
    };
    route_order::apply(&mut desired.services, &now.services);
    let names = desired.specs().map(|spec| spec.name.clone()).collect();

    // A service that ran beside that deployment is nobody's successor.
    let older = now
        .services
        .iter()
        .filter(|service| service.created_at <= record.created_at);
    desired.spared = older.map(|service| service.spec.name.clone()).collect();
    // The user now wants the data back, even if its loss was accepted.
    let mut storage = history.storage.clone();
    for entry in &mut storage.entries {
        entry.is_accepted = false;
    }
    renames::apply(&mut desired, &now.services, &storage, true)?;

    // Later services may hold ports or hosts that the restored ones need.
    let mut plan = Plan::default();
    let added = now.services.iter().filter(|service| {
        history.was_added_after(record, service) || desired.renamed.contains_key(&service.spec.name)
    });
    plan.remove(added.collect(), true);
    plan.hand_over(&desired.renamed);

    let is_project = now.services.iter().any(|service| is_compose(&service.spec));
    let (mut waits, mut unchanged) = (Vec::new(), Vec::new());
    for DesiredService { mut spec, .. } in desired.services {
        let name = spec.name.clone();
        let old = now.service(&name);
        if now.has_completed(&spec) {
            continue;
        }

        // Under Swarm's rules, which older records have, a shared volume could be split again.
        if is_project && old.is_none_or(|old| is_compose(&old.spec)) {
            spec.labels
                .insert(options::COMPOSE.to_owned(), "true".to_owned());
        }
        if let Some(old) = old {
            if let Some(reason) = edits::mark(&mut spec, mounts(&old.spec)) {
                return Err(Error::message(reason));
            }

            spec.task_template.force_update = old.spec.task_template.force_update;
            plan.data
                .extend(keep_volumes(&mut spec, &old.spec, &storage));
            host_paths::keep(&mut spec, &old.spec);
            plan.notes.extend(keep_node(&mut spec, &old.spec));
        }

        let wait = Step::Await(name, Until::Ready);
        if let Some(old) = old.filter(|old| changes::is_current(old, &spec, &[])) {
            unchanged.extend([Step::Keep(Box::new(old.clone())), wait]);
        } else {
            plan.steps
                .push(Step::Submit(Box::new(Submission::new(old, spec))));
            waits.push(wait);
        }
    }

    plan.steps.extend(waits.into_iter().chain(unchanged));
    Ok((plan, names))
}

/// Keeps the volume of `current` where the recorded one has been deleted, and would start empty.
fn keep_volumes(spec: &mut ServiceSpec, current: &ServiceSpec, storage: &Storage) -> Vec<String> {
    let mut lines = Vec::new();
    for mount in spec.container_mut().mounts.iter_mut().filter(|mount| {
        holds_data(mount)
            && mount
                .volume_options
                .iter()
                .all(|options| options.driver_config.is_none())
            && !storage.exists(&mount.source)
    }) {
        let mut others = mounts(current)
            .iter()
            .filter(|other| holds_data(other) && other.source != mount.source);
        if let Some(kept) = others.find(|other| other.target == mount.target) {
            lines.push(format!(
                "{} keeps {}, because {} no longer exists",
                current.name,
                location(kept),
                location(mount)
            ));
            mount.clone_from(kept);
        }
    }
    lines
}

/// Keeps the settings of `current` that select which node's copy of the data the service sees.
/// Returns a warning for each that differs from the record.
fn keep_node(spec: &mut ServiceSpec, current: &ServiceSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut data = mounts(current)
        .iter()
        .filter(|mount| holds_data(mount))
        .peekable();
    if data.peek().is_none() || current.mode.global.is_some() {
        return warnings;
    }

    let (name, policy) = (&current.name, current.labels.get(options::VOLUMES));
    if spec
        .labels
        .get(options::VOLUMES)
        .is_some_and(|recorded| Some(recorded) != policy)
    {
        warnings.push(format!("WARNING: {name} keeps its current volume policy"));
    }
    for key in [options::VOLUMES, options::GROUP_NODE] {
        spec.labels.remove(key);
        spec.labels.extend(
            current
                .labels
                .get(key)
                .map(|value| (key.to_owned(), value.clone())),
        );
    }

    // A volume moves with its service, unless its policy is `any`. A host path never does.
    let constraints = current.task_template.constraints();
    let is_any = policy.is_some_and(|policy| policy == "any");
    if let Some(mount) = data.find(|mount| mount.kind == "bind" || is_any)
        && spec.task_template.constraints() != constraints
    {
        spec.task_template
            .placement
            .get_or_insert_default()
            .constraints = constraints.to_vec();
        warnings.push(format!(
            "WARNING: {name} keeps its current constraints, because another node has other data in {}",
            location(mount)
        ));
    }
    warnings
}

/// Names the data of a volume or bind mount.
fn location(mount: &Mount) -> String {
    let subpath = mount
        .volume_options
        .as_ref()
        .map_or("", |options| &options.subpath);
    match (mount.kind.as_str(), mount.source.as_str()) {
        ("volume", "") => "an anonymous volume".to_owned(),
        ("volume", name) if subpath.is_empty() => format!("the volume {name}"),
        ("volume", name) => format!("{subpath} in the volume {name}"),
        (_, path) => path.to_owned(),
    }
}

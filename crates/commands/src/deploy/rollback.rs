//! `shoal deploy --rollback`: computes the steps that restore a recorded deployment.
//!
//! A rollback restores programs and settings, but not data: services keep their current volumes.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::{Client, DataKind},
    convert::options,
    wire::{Mount, ServiceSpec},
};

use super::{
    anonymous,
    history::{History, Record},
    host_paths,
    undo::Snapshot,
    upgraded::NAME_SOURCE,
};
use crate::{
    error::{CliError, Result},
    stack::{
        changes::{self, holds_data, mounts},
        desired::DesiredService,
        plan::is_compose,
        route_order,
        step::{Plan, Step, Submission, Until},
    },
};

/// Returns the steps, and the names of the record's services in the order of those steps.
pub(super) fn plan(record: &Record, history: &History, now: &Snapshot) -> (Plan, Vec<String>) {
    // Later services may hold ports or hosts that the restored ones need.
    let mut plan = Plan::default();
    let added = now
        .services
        .iter()
        .filter(|service| history.was_added_after(record, service));
    plan.remove(added.collect(), true);

    let desired = |spec: &ServiceSpec| DesiredService {
        spec: spec.clone(),
        ..DesiredService::default()
    };
    let mut ordered: Vec<_> = record.services.iter().map(desired).collect();
    route_order::apply(&mut ordered, &now.services);
    let names = ordered
        .iter()
        .map(|service| service.spec.name.clone())
        .collect();

    let successors = successors(record, now);
    let is_project = now.services.iter().any(|service| is_compose(&service.spec));
    let (mut waits, mut unchanged) = (Vec::new(), Vec::new());
    for DesiredService { mut spec, .. } in ordered {
        let name = spec.name.clone();
        let old = now.service(&name);
        if now.has_completed(&spec) {
            continue;
        }

        plan.notes.extend(keep_volumes(
            &mut spec,
            old.map(|old| &old.spec),
            &successors,
        ));
        // Under Swarm's rules, which older records have, a shared volume could be split again.
        if is_project && old.is_none_or(|old| is_compose(&old.spec)) {
            spec.labels
                .insert(options::COMPOSE.to_owned(), "true".to_owned());
        }
        if let Some(old) = old {
            spec.task_template.force_update = old.spec.task_template.force_update;
            if let Some(source) = old.spec.labels.get(NAME_SOURCE) {
                spec.labels.insert(NAME_SOURCE.to_owned(), source.clone());
            }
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
    plan.notes.extend(anonymous::rollback_notes(&plan.steps));
    (plan, names)
}

/// Returns the named volume that `current` mounts in the place of the `recorded` volume.
fn successor<'a>(recorded: &Mount, current: &'a ServiceSpec) -> Option<&'a Mount> {
    let mut volumes = mounts(current)
        .iter()
        .filter(|mount| mount.kind == "volume" && holds_data(mount));
    let is_moved = volumes
        .clone()
        .any(|mount| location(mount) == location(recorded));
    let is_data = recorded.kind == "volume" && !changes::is_shipped(recorded);
    volumes.find(|mount| is_data && !is_moved && mount.target == recorded.target)
}

/// Returns the volumes that have replaced recorded ones, by the recorded location.
fn successors<'a>(record: &Record, now: &'a Snapshot) -> BTreeMap<String, &'a Mount> {
    let mut found = BTreeMap::new();
    for spec in &record.services {
        let Some(current) = now.service(&spec.name) else {
            continue;
        };
        for mount in mounts(spec).iter().filter(|mount| holds_data(mount)) {
            found.extend(successor(mount, &current.spec).map(|new| (location(mount), new)));
        }
    }
    found
}

/// Points the recorded `spec` to the current volumes. Returns a warning for each of them, and for
/// each other mount whose data changes.
fn keep_volumes(
    spec: &mut ServiceSpec,
    current: Option<&ServiceSpec>,
    successors: &BTreeMap<String, &Mount>,
) -> Vec<String> {
    let (name, mut warnings) = (spec.name.clone(), Vec::new());
    let mounted = current.map(mounts).unwrap_or_default();
    let is_in =
        |all: &[Mount], mount: &Mount| all.iter().any(|other| location(other) == location(mount));

    for mount in &mut spec.container_mut().mounts {
        if is_in(mounted, mount) && holds_data(mount) {
            continue;
        }
        let (recorded, target) = (location(mount), &mount.target);
        let own = current.and_then(|current| successor(mount, current));
        if let Some(kept) = own.or_else(|| successors.get(&recorded).copied()) {
            warnings.push(format!(
                "WARNING: {name} keeps the current data of {} at {target}, although that deployment used {recorded}. To switch, change the Compose file and deploy it",
                location(kept)
            ));
            mount.source.clone_from(&kept.source);
            mount.volume_options.clone_from(&kept.volume_options);
        } else if holds_data(mount) {
            warnings.push(format!(
                "WARNING: {name} mounts {recorded} at {target} again, whose data may be outdated"
            ));
        }
    }

    let dropped = mounted
        .iter()
        .filter(|mount| holds_data(mount) && !is_in(mounts(spec), mount));
    warnings.extend(dropped.map(|mount| {
        format!(
            "WARNING: {name} no longer sees the data of {} at {}",
            location(mount),
            mount.target
        )
    }));
    warnings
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

/// Points `spec` to the current content of each secret and config whose recorded content is gone,
/// and returns a plan line for it. Records of release 0.3.0 do not keep their content.
pub(super) async fn replace_removed_files(
    api: &Client,
    spec: &mut ServiceSpec,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    let container = spec.container_mut();
    let lists = [&mut container.secrets, &mut container.configs];
    for (kind, files) in DataKind::ALL.into_iter().zip(lists) {
        // Records keep the values of variables, and a project may have hundreds.
        for file in files
            .iter_mut()
            .filter(|file| !file.target().starts_with(shoal_types::variable::TARGET))
        {
            match api.data_object(kind, file.id()).await {
                Err(error) if error.is_not_found() => {}
                found => {
                    found?;
                    continue;
                }
            }
            let (noun, name) = (kind.singular(), file.source().to_owned());
            let current = api.data_object(kind, &name).await.map_err(|error| {
                CliError::from(error).wrap(
                    format!("failed to find the {noun} {name} of that deployment: "),
                    "",
                )
            })?;
            notes.push(format!(
                "Keep the current content of {noun} {name}, because the old content was removed"
            ));
            match kind {
                DataKind::Secret => file.secret_id = current.id,
                DataKind::Config => file.config_id = current.id,
            }
        }
    }
    Ok(notes)
}

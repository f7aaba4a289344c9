//! Finds the services, volumes and host paths that a request for a fork refers to.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    fork::{self, Setup},
    host_path,
    object::{ForkPurpose, Service, Task, TaskSlot},
    spec::{Mount, MountKind},
};

use super::request::Request;
use crate::{
    ControlError,
    volumes::{nodes::is_drained, operations::lost_node, split},
};

pub(super) fn services<'a>(state: &'a State, stack: &'a str) -> impl Iterator<Item = &'a Service> {
    let all = state.services_in_stack(stack).map(|own| &**own);
    all.filter(|own| !own.spec.is_one_off())
}

/// Returns the services that a fork of `source` gets copies of.
pub(super) fn members<'a>(
    state: &'a State,
    source: &'a str,
    setup: &'a Setup,
) -> impl Iterator<Item = &'a Service> {
    let included = setup
        .include
        .iter()
        .flat_map(|stack| services(state, stack));
    services(state, source)
        .chain(included)
        .filter(|own| !setup.exclude.contains(&own.spec.name))
}

/// Returns the task whose data the only replica of a fork gets: the first slot's newest one.
pub(super) fn model_task<'a>(state: &'a State, service: &Service) -> Option<&'a Task> {
    let is_global = |task: &Task| matches!(task.slot, TaskSlot::Node(_));
    let tasks = state.tasks_of(service.id).map(|task| &**task);
    tasks
        .filter(|task| split::has_started(task))
        .min_by_key(|task| {
            let has_left = is_global(task) && !task.desired.wants_run();
            (has_left, task.slot.clone(), Reverse(task.meta.created_at))
        })
}

/// Returns why `node` cannot hold a copy.
pub(super) fn unavailable(state: &State, node: NodeId) -> Option<String> {
    lost_node(state, node).or_else(|| {
        let drained = state.node(&node).filter(|node| is_drained(node))?;
        Some(format!("node {} is drained", drained.description.hostname))
    })
}

/// Returns whether a service that should run has not started since its node was lost or drained.
pub(crate) fn waits_for_node(state: &State, stack: &str) -> bool {
    services(state, stack).any(|service| {
        let node = model_task(state, service).and_then(|task| task.node);
        let mut tasks = state.tasks_of(service.id);
        node.is_some_and(|node| unavailable(state, node).is_some())
            && tasks.any(|task| !task.status.state.is_terminal())
    })
}

/// Returns the anonymous volumes that tasks may have, but that no node has reported. Only the nodes
/// know whether an image declares any.
pub(super) fn unreported(state: &State, request: &Request) -> BTreeMap<NodeId, Vec<String>> {
    let mut names = BTreeMap::<_, Vec<_>>::new();
    for task in
        members(state, &request.source, &request.setup).filter_map(|own| model_task(state, own))
    {
        if let Some((node, name)) = task.node.zip(task.anonymous_volume())
            && state.volume_copies(&name).next().is_none()
            && lost_node(state, node).is_none()
        {
            names.entry(node).or_default().push(name);
        }
    }
    names
}

/// Returns the host paths that become volumes. None lies within another.
pub(super) fn paths(state: &State, request: &Request) -> BTreeSet<PathBuf> {
    let mut all =
        fork::host_paths(members(state, &request.source, &request.setup).map(|own| &own.spec));
    let extra = request.extra.iter().map(PathBuf::from);
    all.extend(extra.filter(|path| path.is_absolute() && host_path::is_data(path)));

    let is_outermost = |path: &&PathBuf| !path.ancestors().skip(1).any(|above| all.contains(above));
    all.iter().filter(is_outermost).cloned().collect()
}

/// Returns the full names of the volumes and paths that start empty.
pub(super) fn empty(state: &State, request: &Request) -> Result<BTreeSet<String>, ControlError> {
    let mut known: BTreeMap<String, String> = request
        .extra
        .iter()
        .map(|own| (own.clone(), own.clone()))
        .collect();
    for service in members(state, &request.source, &request.setup) {
        for mount in &service.spec.task.container.mounts {
            let path =
                fork::path_of(&service.spec, &mount.kind).map(|own| own.display().to_string());
            let name = volume_name(mount).map(|own| fork::resolved(&service.spec, own));
            for key in path.iter().chain(&name) {
                known.insert(key.clone(), path.as_ref().unwrap_or(key).clone());
            }
        }
    }
    for entry in crate::projects::deployments::data::entries(state, &request.source) {
        if !entry.alias.is_empty() {
            known.insert(entry.alias, entry.source);
        }
    }

    let (roots, mut empty) = (paths(state, request), BTreeSet::new());
    for given in &request.empty {
        let invalid = |problem: String| {
            ControlError::invalid("Empty", format!("{given} cannot be left out: {problem}"))
        };
        let found = known
            .get(&format!("{}_{given}", request.source))
            .or_else(|| known.get(given));
        // A project's files may name a volume that only their own release has.
        if found.is_none()
            && (request.purpose == ForkPurpose::Debugging || request.setup.donor.is_some())
        {
            let names = known.into_keys().collect::<Vec<_>>().join(", ");
            return Err(invalid(format!(
                "{} does not mount it. It mounts [{names}]",
                request.source
            )));
        }

        let name = found.unwrap_or(given);
        if let Some(root) = Path::new(name)
            .ancestors()
            .skip(1)
            .find(|above| roots.contains(*above))
        {
            return Err(invalid(format!(
                "it is a part of {}, so name that path",
                root.display()
            )));
        }
        empty.insert(name.clone());
    }
    Ok(empty)
}

pub(super) fn volume_name(mount: &Mount) -> Option<&str> {
    match &mount.kind {
        MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. }
            if !name.is_empty() =>
        {
            Some(name)
        }
        _ => None,
    }
}

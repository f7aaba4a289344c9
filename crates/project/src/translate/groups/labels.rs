//! Writes the labels from which the leader derives the groups and their nodes.

use shoal_api_types::{
    convert::{container_options, options},
    wire::{DeployedGroup, ServiceSpec},
};
use shoal_compose::Loaded;

use super::{members::stays, notes::refusal};
use crate::{
    model::{desired::Desired, existing::Existing, spec::is_compose, stack::Stack},
    translate::defaults,
};

/// Replaces the keys in each `shoal.group.with` with the names that the services have in the cluster.
pub(crate) fn resolve_links(desired: &mut Desired, stack: &Stack<'_>, loaded: &mut Loaded) {
    let known: Vec<String> = desired.specs().map(|spec| spec.name.clone()).collect();
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let Some(label) = spec.labels.get_mut(options::GROUP_WITH) else {
            continue;
        };

        let mut names = Vec::new();
        for name in label
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty())
        {
            let found = [name.to_owned(), stack.scope(name)]
                .into_iter()
                .find(|n| known.contains(n));
            if found.is_none() {
                let path = [
                    "services",
                    stack.short_name(&spec.name),
                    "deploy",
                    "labels",
                    options::GROUP_WITH,
                ];
                loaded.report.problem(
                    &path,
                    format!("names {name}, which is not a service of this deployment"),
                );
            }
            names.extend(found);
        }
        *label = names.join(",");
    }
}

/// Labels each member with its group's node, so that the first one to start already goes there.
pub(crate) fn set_nodes(desired: &mut Desired, existing: &Existing, groups: &[DeployedGroup]) {
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let Some(group) = groups
            .iter()
            .find(|group| group.services.contains(&spec.name))
        else {
            continue;
        };

        // The label has no effect on a group that stays, so a drain causes no update later.
        let old = existing
            .service(&spec.name)
            .and_then(|old| old.spec.labels.get(options::GROUP_NODE));
        let new = Some(&group.node_id).filter(|id| !id.is_empty());
        let node = if stays(group) {
            old.or(new)
        } else {
            new.or(old)
        };
        if let Some(node) = node {
            spec.labels
                .insert(options::GROUP_NODE.to_owned(), node.clone());
        }
    }
}

/// Keeps Swarm's rules for the services that already run under them and cannot form their group,
/// so that a project from release 0.3.0 can still be updated. Returns a warning for each group.
pub(crate) fn keep_ungrouped(
    desired: &mut Desired,
    existing: &Existing,
    groups: &[DeployedGroup],
) -> Vec<String> {
    let can_stay = |spec: &ServiceSpec| {
        let parsed = container_options::parse(&spec.labels).unwrap_or_default();
        let old = existing.service(&spec.name);
        old.is_some_and(|old| !is_compose(&old.spec)) && parsed.network_owner().is_none()
    };
    // Without a task, Swarm's rules could pick one copy of a split volume.
    let runs = |name: &String| {
        let status = existing
            .service(name)
            .and_then(|old| old.service_status.as_ref());
        status.is_some_and(|status| status.running_tasks > 0)
    };

    let mut warnings = Vec::new();
    for group in groups.iter().filter(|group| !group.problem.is_empty()) {
        let all = desired.services.iter_mut().map(|service| &mut service.spec);
        let members: Vec<_> = all
            .filter(|spec| group.services.contains(&spec.name))
            .collect();
        if !group.services.iter().any(runs) || !members.iter().all(|spec| can_stay(spec)) {
            continue;
        }

        for spec in members {
            // The default policy would make a reader wait for a node that it cannot use.
            let old = existing.service(&spec.name);
            if old.is_some_and(|old| !old.spec.labels.contains_key(options::VOLUMES))
                && defaults::writable(spec).all(|mount| mount.kind != "volume")
            {
                spec.labels
                    .retain(|label, value| label != options::VOLUMES || value != "follow");
            }
            spec.labels
                .insert(options::COMPOSE.to_owned(), "false".to_owned());
        }
        warnings.push(format!(
            "WARNING: {}. They keep their placement, so tasks on different nodes do not share files, and new tasks get empty anonymous volumes",
            refusal(group)
        ));
    }
    warnings
}

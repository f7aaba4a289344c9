//! Keeps the services of a Swarm with their data, and the meaning of their constraints. This module
//! does no IO.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_api_types::{
    convert::options,
    wire::{Mount, Node, ServiceSpec},
};
use shoal_project::{
    model::spec,
    translate::migrated::{
        labels::{PLACEMENT_LABEL, WORKERS_LABEL},
        selects_workers,
    },
};
use shoal_types::spec::Constraint;

use crate::{
    json::text,
    migrate::{
        nodes::hostname,
        plan::Project,
        storage::{Destination, Storage},
    },
};

/// The labels to set or remove, by the node's ID and their key.
pub(in crate::migrate) type NodeLabels = BTreeMap<(String, String), Option<String>>;

pub(in crate::migrate) fn apply(
    projects: &mut [Project],
    storage: &mut Storage<'_>,
    nodes: &[Node],
) -> NodeLabels {
    let mut labels = NodeLabels::new();
    for project in projects {
        for spec in project.entry.starts.iter_mut().map(|start| &mut start.spec) {
            let Some(copied) = project.copied.get(&spec.name) else {
                continue;
            };
            constraints(storage, spec, &mut labels);
            if !copied.is_empty() {
                check_successors(storage, spec, copied);
                keep_with_data(storage, spec, copied, nodes, &mut labels);
            }
        }
    }

    for origin in storage.copies.values() {
        for host in storage
            .survey
            .hosts()
            .filter(|host| host.size_of(&origin.name) > Some(0))
        {
            if !storage
                .copies
                .values()
                .any(|other| other.name == origin.name && other.host == host.node_id())
            {
                storage.omitted.insert(format!(
                    "the other data of {} on {}",
                    origin.name,
                    host.hostname()
                ));
            }
        }
    }
    labels
}

/// Labels the successors so that they meet the constraints that Swarm's nodes have met.
fn constraints(storage: &mut Storage<'_>, spec: &mut ServiceSpec, labels: &mut NodeLabels) {
    let survey = storage.survey;
    let all = &mut spec
        .task_template
        .placement
        .get_or_insert_default()
        .constraints;
    // A cluster of three nodes usually has no workers.
    if all.iter().any(|constraint| selects_workers(constraint)) {
        let managers = survey
            .nodes
            .iter()
            .filter(|node| node["Spec"]["Role"] == "manager");
        let instead: Vec<_> = managers
            .map(|node| format!("node.hostname!={}", hostname(node)))
            .collect();
        spec.labels
            .insert(WORKERS_LABEL.to_owned(), instead.join(","));
        all.retain(|constraint| !selects_workers(constraint));
        all.extend(instead);
    }

    for constraint in std::mem::take(all) {
        let key = constraint
            .split(['=', '!'])
            .next()
            .unwrap_or_default()
            .trim();
        let is_portable = attribute(&Value::Null, key).is_none() && !selects_workers(&constraint);

        let label = format!("{}{key}", Constraint::REPLACES);
        for new in storage.successors.values().filter(|_| !is_portable) {
            let replaced = survey
                .nodes
                .iter()
                .filter(|old| storage.successor(text(old, "/ID")) == new.id);
            let mut values: BTreeSet<&str> =
                replaced.filter_map(|old| attribute(old, key)).collect();
            values.extend(
                new.spec
                    .labels
                    .get(&label)
                    .into_iter()
                    .flat_map(|earlier| earlier.split(',')),
            );
            let value = Vec::from_iter(values).join(",");
            if !value.is_empty() {
                labels.insert((new.id.clone(), label.clone()), Some(value));
            }
        }
        all.push(constraint);
    }
}

/// Returns a Swarm node's value for a constraint's key, unless its successor has its own.
fn attribute<'a>(node: &'a Value, key: &str) -> Option<&'a str> {
    let name = key.splitn(3, '.').nth(2).unwrap_or_default();
    Some(match key.to_ascii_lowercase().as_str() {
        "node.id" => text(node, "/ID"),
        "node.hostname" => hostname(node),
        "node.ip" => text(node, "/Status/Addr"),
        key if key.starts_with("node.labels.") => text(&node["Spec"]["Labels"][name], ""),
        key if key.starts_with("engine.labels.") => {
            text(&node["Description"]["Engine"]["Labels"][name], "")
        }
        _ => return None,
    })
}

/// Refuses a node that would get the data, but could not run the service.
fn check_successors(storage: &mut Storage<'_>, spec: &ServiceSpec, copied: &[(Mount, String)]) {
    let needs_manager = spec
        .task_template
        .constraints()
        .iter()
        .any(|constraint| constraint.starts_with("node.role"));
    for host in storage
        .survey
        .hosts()
        .filter(|host| copied.iter().any(|(_, id)| id == host.node_id()))
    {
        let Some(new) = storage.successors.get(host.node_id()) else {
            continue;
        };
        let architecture = text(&host.info, "/Architecture");
        let needed = if needs_manager && new.manager_status.is_none() {
            "a manager"
        } else if architecture != new.description.platform.architecture {
            architecture
        } else {
            continue;
        };
        storage.problems.insert(format!(
            "{} must run on {needed}: select such a node with --node {}=NODE",
            spec.name,
            host.hostname()
        ));
    }
}

fn keep_with_data(
    storage: &mut Storage<'_>,
    spec: &mut ServiceSpec,
    copied: &[(Mount, String)],
    nodes: &[Node],
    labels: &mut NodeLabels,
) {
    let homes: BTreeSet<String> = copied
        .iter()
        .map(|(_, host)| storage.successor(host))
        .collect();
    let is_per_node = copied.iter().any(|(mount, _)| {
        let volume = Destination::Volume(mount.source.clone());
        storage
            .copies
            .keys()
            .filter(|(_, to)| *to == volume)
            .count()
            > 1
    });
    let is_per_slot = homes.len() > 1
        && spec::mounts(spec)
            .iter()
            .any(|mount| mount.source.contains(".Task.Slot"));
    if is_per_node && is_per_slot {
        storage.problems.insert(format!("{} has both a volume for each replica and data on each node: omit the latter with --leave", spec.name));
    }
    let policy = if is_per_node { "any" } else { "follow" };
    spec.labels
        .insert(options::VOLUMES.to_owned(), policy.to_owned());

    // Only the writable volumes of a single replica or of a slot get a home.
    let has_home = !is_per_node
        && (is_per_slot || spec.mode.replicas() == Some(1))
        && copied.iter().all(|(mount, _)| !mount.read_only);
    let constraint = match homes.first() {
        _ if has_home => String::new(),
        Some(node) if homes.len() == 1 => format!("node.id=={node}"),
        _ => {
            let key = format!("migrated.{}", spec.name);
            for node in nodes
                .iter()
                .filter(|node| homes.contains(&node.id) || node.spec.labels.contains_key(&key))
            {
                labels.insert(
                    (node.id.clone(), key.clone()),
                    homes.contains(&node.id).then(|| "true".to_owned()),
                );
            }
            format!("node.labels.{key}==true")
        }
    };
    let placement = spec.task_template.placement.get_or_insert_default();
    placement
        .constraints
        .extend((!has_home).then(|| constraint.clone()));
    spec.labels.insert(PLACEMENT_LABEL.to_owned(), constraint);
}

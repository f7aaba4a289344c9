//! Gives each lost node a successor, which meets the constraints that the lost node met.
//!
//! Specs keep their constraints, because Compose files and recorded deployments have them too.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::{Node, NodeState},
    spec::{Constraint, NodeSpec},
};

use crate::control::ControlError;

/// The new node for each lost one.
pub(super) type Mapping = BTreeMap<NodeId, NodeId>;
type Labels = BTreeMap<String, String>;

const ROLE: &str = "node.role";

/// A server gets another node ID in each cluster. It may also have been reinstalled.
pub(super) fn is_same_server(old: &Node, new: &Node) -> bool {
    old.description.hostname == new.description.hostname && old.status.addr == new.status.addr
}

/// Returns the new ID of the lost node `old`, if its server still has the tasks' files in `path`.
pub(super) fn with_path(lost: &State, state: &State, old: NodeId, path: &Path) -> Option<NodeId> {
    let name = &lost.node(&old)?.description.hostname;
    let holder = state.nodes().find(|new| {
        let mut paths = new.description.extensions.host_paths.iter();
        new.description.hostname == *name && paths.any(|(_, own)| own.starts_with(path))
    });
    Some(holder?.id)
}

/// Resolves the pairs of `--node`.
pub(super) fn resolve(
    lost: &State,
    state: &State,
    pairs: &BTreeMap<String, String>,
) -> Result<Mapping, ControlError> {
    pairs
        .iter()
        .map(|(old, new)| Ok((find(lost, old, "lost")?, find(state, new, "new")?)))
        .collect()
}

fn find(state: &State, name: &str, which: &str) -> Result<NodeId, ControlError> {
    let mut found = state.nodes().filter(|node| {
        node.description.hostname.eq_ignore_ascii_case(name)
            || node.status.addr == name
            || node.id.as_str() == name
    });
    if let (Some(node), None) = (found.next(), found.next()) {
        return Ok(node.id);
    }

    let nodes = state.nodes().map(|node| {
        format!(
            "{} ({}, {})",
            node.description.hostname, node.status.addr, node.id
        )
    });
    Err(ControlError::precondition(format!(
        "invalid --node: {name:?} must be the host name, address or ID of one node of the {which} swarm: {}",
        nodes.collect::<Vec<_>>().join(", ")
    )))
}

/// Gives each lost node a successor: the `chosen` one, the node with its hostname, or else the
/// least used one, preferably with its role.
pub(super) fn map(lost: &State, state: &State, chosen: &Mapping) -> Mapping {
    let is_namesake = |a: &Node, b: &Node| a.description.hostname == b.description.hostname;
    // An interrupted join leaves a node that never connects, because the server gets another ID.
    let is_absent = |node: &Node| {
        let is_replaced = state
            .nodes()
            .any(|other| is_namesake(node, other) && other.meta.created_at > node.meta.created_at);
        node.status.state == NodeState::Down
            || (node.status.state != NodeState::Ready && is_replaced)
    };
    let mut old_nodes: Vec<_> = lost.nodes().collect();
    old_nodes.sort_by_cached_key(|old| {
        let has_namesake = state.nodes().any(|new| is_namesake(old, new));
        (
            !chosen.contains_key(&old.id),
            !has_namesake,
            old.description.hostname.clone(),
        )
    });

    let (mut mapping, mut uses) = (BTreeMap::new(), BTreeMap::<NodeId, usize>::new());
    for old in old_nodes {
        let best = state.nodes().min_by_key(|new| {
            (
                chosen.get(&old.id) != Some(&new.id),
                is_absent(new),
                !is_same_server(old, new),
                !is_namesake(old, new),
                uses.get(&new.id).copied(),
                new.spec.role != old.spec.role,
                new.description.hostname.clone(),
            )
        });
        if let Some(new) = best {
            *uses.entry(new.id).or_default() += 1;
            mapping.insert(old.id, new.id);
        }
    }
    mapping
}

/// Returns the labels of `node` as the successor of `replaced`.
pub(crate) fn labels(state: &State, node: &Node, replaced: &[&Node]) -> Labels {
    let mut new = node.clone();
    for (key, value) in replaced.iter().flat_map(|old| old.spec.labels.clone()) {
        new.spec.labels.entry(key).or_insert(value);
    }

    let own = attributes(&new);
    let mut keys: BTreeSet<String> = replaced
        .iter()
        .flat_map(|old| attributes(old).into_keys())
        .collect();
    // Only in a swarm without workers may a manager stand in for one.
    if state.nodes().any(|other| other.spec.role != node.spec.role) {
        keys.remove(ROLE);
        new.spec.labels.remove(&label(ROLE));
    }

    for key in keys {
        let values: BTreeSet<String> = replaced.iter().flat_map(|old| values(old, &key)).collect();
        if !values.iter().eq(own.get(&key)) {
            new.spec
                .labels
                .insert(label(&key), Vec::from_iter(values).join(","));
        }
    }
    new.spec.labels
}

/// Removes the inherited values of the role and the labels that a user changes in `new`.
pub(crate) fn drop_overridden(old: &NodeSpec, new: &mut NodeSpec) {
    let keys = old.labels.keys().chain(new.labels.keys());
    let changed = keys.filter(|key| old.labels.get(*key) != new.labels.get(*key));
    let mut keys: Vec<String> = changed.map(|key| format!("node.labels.{key}")).collect();
    keys.extend((old.role != new.role).then(|| ROLE.to_owned()));

    for key in keys {
        new.labels.remove(&label(&key));
    }
}

fn label(key: &str) -> String {
    format!("{}{key}", Constraint::REPLACES)
}

/// Returns the node's own values, by the key of a constraint. The platform is never inherited.
fn attributes(node: &Node) -> Labels {
    let fixed = [
        ("node.id", node.id.as_str()),
        ("node.hostname", node.description.hostname.as_str()),
        ("node.ip", node.status.addr.as_str()),
        (ROLE, node.spec.role.as_str()),
    ];
    let labels = node
        .spec
        .labels
        .iter()
        .filter(|(key, _)| !key.starts_with(Constraint::REPLACES));
    let of_engine = node.description.engine_labels.iter();

    // No constraint can name a value with one of the separators.
    fixed
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .chain(labels.map(|(key, value)| (format!("node.labels.{key}"), value.as_str())))
        .chain(of_engine.map(|(key, value)| (format!("engine.labels.{key}"), value.as_str())))
        .map(|(key, value)| (key, value.replace([',', '='], ";")))
        .collect()
}

/// Returns the values that `old` stood for, including those from earlier recoveries.
fn values(old: &Node, key: &str) -> Vec<String> {
    let own = attributes(old).remove(key).unwrap_or_default();
    let Some(earlier) = old.spec.labels.get(&label(key)) else {
        return vec![own];
    };

    let is_listed = earlier.split([',', '=']).any(|value| value == own);
    let suffix = if is_listed {
        String::new()
    } else {
        format!("={own}")
    };
    earlier
        .split(',')
        .map(|value| format!("{value}{suffix}"))
        .collect()
}

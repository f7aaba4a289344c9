//! Finds the nodes that have the data of a group.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState,
    object::{Task, TaskSlot, kind},
    spec::Constraint,
};

use super::split;
use crate::volumes::{
    nodes::{is_usable, node_name},
    sets::{
        host_paths::{self, describe, overlap},
        members::{Member, ServiceGroup, membership},
    },
};

pub(crate) use super::split::has_started;

pub(crate) type Nodes = BTreeSet<NodeId>;

/// The location of a host path that a member writes to.
#[derive(Debug)]
pub(crate) struct Pin {
    pub(crate) stack: String,
    pub(crate) path: PathBuf,
    /// The nodes on which the path has been written.
    pub(crate) written: Nodes,
    /// The nodes whose files the tasks use. They differ from `written` after the user has named
    /// another node, until a task runs there. A failed update thus returns to the old files.
    pub(crate) nodes: Nodes,
}

#[derive(Debug)]
pub(crate) struct Survey {
    /// A volume that starts empty has no node, and a split one has several.
    pub(crate) volumes: BTreeMap<String, Nodes>,
    pub(crate) pins: Vec<Pin>,
}

impl Survey {
    pub(crate) fn of(state: &State, group: &ServiceGroup<'_>) -> Self {
        let mut writers: BTreeMap<(&str, &Path), Vec<&Member<'_>>> = BTreeMap::new();
        for member in &group.members {
            for path in member.paths.iter().filter(|path| path.is_written) {
                writers
                    .entry((member.stack, path.path))
                    .or_default()
                    .push(member);
            }
        }

        let pins = writers
            .iter()
            .map(|((stack, path), writers)| pin(state, stack, path, writers));
        let volumes = group
            .volumes
            .keys()
            .map(|name| (name.clone(), locate(state, name)));
        Self {
            volumes: volumes.collect(),
            pins: pins.collect(),
        }
    }

    /// Returns all nodes that have some of the data.
    pub(crate) fn nodes(&self) -> Nodes {
        let mut nodes = self.pinned();
        nodes.extend(self.volumes.values().flatten());
        nodes
    }

    pub(crate) fn pinned(&self) -> Nodes {
        self.pins
            .iter()
            .flat_map(|pin| &pin.nodes)
            .copied()
            .collect()
    }

    /// Names a host path that keeps the group from moving to `node`.
    pub(crate) fn pin_against(&self, node: NodeId) -> Option<String> {
        let mut pins = self.pins.iter();
        let pin = pins.find(|pin| !pin.nodes.is_empty() && !pin.nodes.contains(&node))?;
        Some(describe(&pin.path))
    }

    /// Describes data that has different content on several nodes, and the remedy.
    pub(crate) fn split(&self, state: &State) -> Option<String> {
        if let Some((name, nodes)) = self.volumes.iter().find(|(_, nodes)| nodes.len() > 1) {
            return Some(format!(
                "the volume {name} has separate copies on {}. To combine them: shoal volume merge {name}",
                node_names(state, nodes)
            ));
        }

        let pin = self.pins.iter().find(|pin| pin.nodes.len() > 1)?;
        Some(explain_split(state, &pin.path, &pin.nodes))
    }
}

pub(crate) fn explain_split(state: &State, path: &Path, nodes: &Nodes) -> String {
    format!(
        "the {} has separate files on {}. Copy them to one node, and give each service that \
         mounts it the constraint node.hostname==NODE",
        describe(path),
        node_names(state, nodes)
    )
}

/// Returns the nodes that report files of the stack in `path`.
pub(crate) fn reporting_nodes(state: &State, stack: &str, path: &Path) -> Nodes {
    let key = (stack.to_owned(), path.to_owned());
    let nodes = state
        .nodes()
        .filter(|node| node.description.extensions.host_paths.contains(&key));
    nodes.map(|node| node.id).collect()
}

/// Returns the nodes that have the current data of a volume.
pub(crate) fn locate(state: &State, name: &str) -> Nodes {
    let Some(volume) = state.volume(name) else {
        // Restored managers may lack the record. A copy that was sent elsewhere has nothing newer.
        let holders = split::holders(state, name);
        if holders.is_empty() {
            return prepared_node(state, name).into_iter().collect();
        }
        let sent = state.volume_copies(name).filter(|(_, copy)| copy.was_sent);
        let sent: Nodes = sent.map(|(node, _)| node.id).collect();
        return if holders.is_subset(&sent) {
            holders
        } else {
            &holders - &sent
        };
    };
    let Some(home) = volume.body.home else {
        return Nodes::new();
    };
    let mut nodes = split::holders(state, name);
    nodes.insert(home);
    nodes
}

/// Returns the only node on which a user has created the volume. It may have been filled since the
/// node last reported it as empty.
fn prepared_node(state: &State, name: &str) -> Option<NodeId> {
    let copies = state.volume_copies(name).filter(|(node, copy)| {
        is_usable(node) && copy.epoch == 0 && !copy.has_task_data && !copy.has_options
    });
    only(copies.map(|(node, _)| node.id))
}

fn pin(state: &State, stack: &str, path: &Path, writers: &[&Member<'_>]) -> Pin {
    let mut written = recorded_nodes(state, stack, path);
    if written.is_empty() {
        // Restored managers may lack the record.
        written = reporting_nodes(state, stack, path);
    }
    let writes = |task: &&Task| host_paths::of(&task.spec).any(|p| p.is_written && p.path == path);
    // The record does not cover the tasks from before a service joined a group.
    for writer in writers
        .iter()
        .filter(|w| membership(state, w.user.service).is_none())
    {
        let tasks = last_tasks(state, writer).into_values();
        written.extend(tasks.filter(writes).filter_map(|task| task.node));
    }

    let mut nodes = written.clone();
    let named: Vec<NodeId> = writers
        .iter()
        .filter_map(|w| named_node(state, w))
        .collect();
    if let Some(node) = only(named.iter().copied())
        && (written.len() == 1 || (written.len() > 1 && named.len() == writers.len()))
    {
        nodes = Nodes::from([node]);
        let tasks = writers
            .iter()
            .flat_map(|w| last_tasks(state, w).into_values());
        let has_run = tasks.filter(writes).any(|task| {
            task.node == Some(node)
                && matches!(task.status.state, TaskState::Running | TaskState::Complete)
        });
        if has_run {
            written.clone_from(&nodes);
        }
    }
    Pin {
        stack: stack.to_owned(),
        path: path.to_owned(),
        written,
        nodes,
    }
}

/// Returns the recorded nodes of `path`, or else those of the paths above and below it.
fn recorded_nodes(state: &State, stack: &str, path: &Path) -> Nodes {
    let Some(homes) = state.get_by_name::<kind::Homes>(stack) else {
        return Nodes::new();
    };
    homes.body.paths.get(path).cloned().unwrap_or_else(|| {
        let related = homes
            .body
            .paths
            .iter()
            .filter(|(other, _)| overlap(path, other));
        related.flat_map(|(_, nodes)| nodes).copied().collect()
    })
}

/// Returns the last task that started in each slot.
fn last_tasks<'s>(state: &'s State, member: &Member<'_>) -> BTreeMap<&'s TaskSlot, &'s Task> {
    let tasks = state.tasks_of(member.user.service.id);
    let mut started: Vec<_> = tasks.filter(|task| has_started(task)).collect();
    started.sort_by_key(|task| task.meta.created_at);
    started
        .into_iter()
        .map(|task| (&task.slot, &**task))
        .collect()
}

/// Returns the node that the member's constraints name by its ID or host name.
fn named_node(state: &State, member: &Member<'_>) -> Option<NodeId> {
    let texts = member.user.service.spec.task.placement.constraints.iter();
    let constraints = texts.filter_map(|text| Constraint::parse(text).ok());
    // The successor of a lost node does not have its files.
    constraints
        .filter(Constraint::names_node)
        .find_map(|naming| {
            let nodes = state.nodes().filter(|node| naming.matches_itself(node));
            only(nodes.map(|node| node.id))
        })
}

/// Returns the node if there is at least one, and all are the same.
pub(crate) fn only(nodes: impl IntoIterator<Item = NodeId>) -> Option<NodeId> {
    let mut nodes = nodes.into_iter();
    let first = nodes.next()?;
    nodes.all(|node| node == first).then_some(first)
}

pub(crate) fn node_names(state: &State, nodes: &Nodes) -> String {
    let mut names: Vec<String> = nodes.iter().map(|node| node_name(state, *node)).collect();
    names.sort();
    names.join(", ")
}

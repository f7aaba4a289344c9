//! Decides which copy `volume export` reads, and which stack owns an imported volume.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    spec::{MountKind, stack_of},
};

use super::{outdated::superseded, split};
use crate::volumes::{nodes::node_name, users::volume_services};

/// Why no single copy is a backup of the volume.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AmbiguousCopy {
    #[error(
        "volume {name} is on several nodes with different data ({nodes}): select a node with --node, or merge the copies first: shoal volume merge {name}"
    )]
    Split { name: String, nodes: String },
    #[error("{node} has newer data than the home of volume {name}: select a node with --node")]
    Newer { name: String, node: String },
    #[error(
        "volume {name} has moved to a node that the managers do not know yet: select a node with --node"
    )]
    Sent { name: String },
}

/// Returns the node whose copy the services use, or `None` if that is unknown.
pub fn export_source(state: &State, name: &str) -> Result<Option<NodeId>, AmbiguousCopy> {
    let name = name.to_owned();
    if let Some((node, _)) = state.newer_copy(&name) {
        let node = node_name(state, node.id);
        return Err(AmbiguousCopy::Newer { name, node });
    }
    if state
        .volume(&name)
        .is_some_and(|volume| superseded(state, volume).is_some())
    {
        return Err(AmbiguousCopy::Sent { name });
    }

    let mut nodes = split::data_nodes(state, &name, &split::uses_of(state, &name));
    if nodes.is_empty() && split::is_split(state, &name) {
        let copies = state.distinct_copies(&name).filter(|(node, copy)| {
            copy.has_task_data && !split::is_node_local(state, &name, node.id)
        });
        nodes.extend(copies.map(|(node, _)| node.id));
    }

    if nodes.len() > 1 {
        let mut nodes: Vec<String> = nodes.into_iter().map(|id| node_name(state, id)).collect();
        nodes.sort();
        return Err(AmbiguousCopy::Split {
            name,
            nodes: nodes.join(", "),
        });
    }
    Ok(nodes.pop_first())
}

/// Returns the stack whose label an imported volume gets, so that its deploy token can mount it.
///
/// All services that would create the volume must belong to that stack. A token can mount any name,
/// so the name must also have the stack's prefix, or the stack must have run on the volume.
pub fn volume_owner(state: &State, volume: &str) -> Option<String> {
    let record = state.volume(volume);
    let users = record
        .map(|record| volume_services(state, record))
        .unwrap_or_default();
    let has_run = record.is_some_and(|record| record.body.has_data);

    let mut stacks = BTreeSet::new();
    let mut is_proven = false;
    for service in state.services() {
        let is_user = users.contains(&service.spec.name);
        for mount in &service.spec.task.container.mounts {
            if let MountKind::Volume { name, labels, .. } = &mount.kind
                && let Some(stack) = stack_of(labels)
                && (name == volume || (is_user && split::is_template_of(name, volume)))
            {
                stacks.insert(stack);
                is_proven |= (is_user && has_run) || volume.starts_with(&format!("{stack}_"));
            }
        }
    }

    let only = stacks
        .pop_first()
        .filter(|_| stacks.is_empty() && is_proven);
    only.map(str::to_owned)
}

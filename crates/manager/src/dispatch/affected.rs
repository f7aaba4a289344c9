//! Finds the assignments that commits may have changed, so that the others are not computed again.
//!
//! A change affects everything unless it is known not to. Only the frequent ones are narrowed down.

use std::collections::BTreeSet;

use shoal_raft_store::{ObjectChange, State};
use shoal_types::{
    NetworkId, NodeId,
    object::{Node, Service, Task},
    spec::TaskSpec,
};

use crate::volumes::anonymous;

#[derive(Debug, Default)]
pub(super) struct Affected {
    /// Any node's assignments may differ, and so may the parts that nodes share.
    pub(super) all_nodes: bool,
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) all_networks: bool,
    pub(super) networks: BTreeSet<NetworkId>,
}

impl Affected {
    pub(super) fn everything() -> Self {
        Self {
            all_nodes: true,
            all_networks: true,
            ..Self::default()
        }
    }

    /// Adds the effects of `change`. `state` includes it, and the other changes that are noted.
    pub(super) fn note(&mut self, state: &State, change: &ObjectChange) {
        match change {
            ObjectChange::Task { before, after } => {
                for task in before.iter().chain(after) {
                    self.all_nodes = self.all_nodes || !is_isolated(state, task);
                    self.nodes.extend(task.node);
                    self.networks
                        .extend(task.attachments.iter().map(|own| own.network));
                }
            }
            ObjectChange::Service {
                before: Some(before),
                after: Some(after),
            } => {
                self.all_nodes = true;
                self.networks
                    .extend(networks(before).chain(networks(after)));
            }
            ObjectChange::Node {
                before: Some(before),
                after: Some(after),
            } if differs_only_in_reports(before, after) => self.all_nodes = true,
            ObjectChange::Named { .. } => self.all_nodes = true,
            ObjectChange::Cluster { .. }
            | ObjectChange::Network { .. }
            | ObjectChange::Node { .. }
            | ObjectChange::Service { .. } => *self = Self::everything(),
        }
    }
}

/// Returns whether only the task's own node and its networks depend on its state. Routers, volumes
/// and the grants of images depend on the tasks of other nodes.
fn is_isolated(state: &State, task: &Task) -> bool {
    let is_plain =
        |spec: &TaskSpec| spec.container.mounts.is_empty() && spec.private_image().is_none();
    let extensions = &task.extensions;

    is_plain(&task.spec)
        && extensions.routes.is_empty()
        && extensions.volumes.is_empty()
        && !extensions.keeps_anonymous
        && state.service(&task.service).is_none_or(|service| {
            is_plain(&service.spec.task)
                && service.spec.extensions.routes.is_empty()
                && !anonymous::are_kept(state, service)
        })
}

fn networks(service: &Service) -> impl Iterator<Item = NetworkId> {
    let named = service.spec.task.networks.iter().map(|own| own.network);
    let addresses = service.endpoint.iter().flat_map(|own| &own.virtual_ips);
    named.chain(addresses.map(|own| own.network))
}

/// Returns whether the node has only reported its volumes, images or the like.
fn differs_only_in_reports(before: &Node, after: &Node) -> bool {
    let mut same = after.clone();
    same.meta = before.meta;
    same.description
        .extensions
        .clone_from(&before.description.extensions);
    same == *before
}
